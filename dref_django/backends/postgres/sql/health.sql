-- The server settings that the system checks verify, and the lowest limit on connections with its name.
SELECT current_setting('fsync'), current_setting('full_page_writes'), current_setting('server_encoding'),
    pg_is_in_recovery(), l.name, l.room
FROM (
    SELECT 'the server',
        current_setting('max_connections')::integer - current_setting('superuser_reserved_connections')::integer
    UNION ALL
    SELECT 'the CONNECTION LIMIT of the role', rolconnlimit FROM pg_roles WHERE rolname = session_user AND NOT rolsuper
    UNION ALL
    SELECT 'the CONNECTION LIMIT of the database', datconnlimit FROM pg_database, pg_roles
    WHERE datname = current_database() AND rolname = session_user AND NOT rolsuper
) AS l (name, room)
WHERE l.room >= 0 ORDER BY l.room LIMIT 1
