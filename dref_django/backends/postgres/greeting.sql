-- Runs on every new connection. Returns the layout of the tables, the oldest compatible layout, and the server's
-- process id (behind a pooler, it differs from the id that the connection reports).
SELECT (SELECT value::integer FROM dref_meta WHERE key = 'layout'),
    (SELECT value::integer FROM dref_meta WHERE key = 'readable from'),
    pg_backend_pid()
