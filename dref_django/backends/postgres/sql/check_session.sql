-- After a failed heartbeat: whether the server only reads, and which session answers, as in look.sql. It uses no table,
-- so it needs no lock.
SELECT current_setting('transaction_read_only'), concat(pg_backend_pid(), ' ', current_setting('dref.session', true))
