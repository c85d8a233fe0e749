-- Runs on every new connection. Returns the layout of the tables, the oldest compatible layout, the server's
-- process id (behind a pooler, it differs from the id that the connection reports), and the schema of the tables.
SELECT (SELECT value::integer FROM dref_meta WHERE key = 'layout'),
    (SELECT value::integer FROM dref_meta WHERE key = 'readable from'),
    pg_backend_pid(),
    (SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = 'dref_meta'::regclass)
