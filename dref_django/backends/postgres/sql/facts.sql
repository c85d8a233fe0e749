-- Facts about the server, for operators.
SELECT current_setting('server_version'), (round((pg_notification_queue_usage() * 100)::numeric, 1))::text || ' %',
    (SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()),
    (SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name LIKE 'dref%'),
    current_setting('max_connections'),
    (SELECT greatest(reltuples, 0)::bigint FROM pg_class WHERE oid = 'dref_entry'::regclass),
    (SELECT count(*) FROM dref_lease),
    pg_size_pretty(pg_total_relation_size('dref_entry') + pg_total_relation_size('dref_lease')),
    coalesce((
        SELECT concat(extract(epoch FROM now() - xact_start)::integer, ' s (process ', pid, ', ', application_name, ')')
        FROM pg_stat_activity WHERE backend_xmin IS NOT NULL AND pid <> pg_backend_pid() ORDER BY xact_start LIMIT 1
    ), 'none')
