-- The fraction of the allowed connections that is in use, by the tightest limit: the server's, role's or database's.
SELECT greatest(
    (SELECT sum(numbackends) FROM pg_stat_database)::float8 / current_setting('max_connections')::float8,
    (SELECT (SELECT count(*) FROM pg_stat_activity WHERE usesysid = r.oid)::float8 / r.rolconnlimit
     WHERE r.rolconnlimit > 0 AND NOT r.rolsuper),
    (SELECT pg_stat_get_db_numbackends(d.oid)::float8 / d.datconnlimit FROM pg_database AS d
     WHERE d.datname = current_database() AND d.datconnlimit > 0 AND NOT r.rolsuper)
)
FROM (SELECT) AS one LEFT JOIN pg_roles AS r ON r.rolname = session_user
