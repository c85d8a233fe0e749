-- At each heartbeat: the server's time, whether it only reads, the epoch, whether another schema has our tables, and
-- which session answers.
SELECT dref_now(NULL), current_setting('transaction_read_only'), dref_epoch(),
    (SELECT count(*) > 1 FROM pg_class WHERE relname = 'dref_entry'),
    concat(pg_backend_pid(), ' ', current_setting('dref.session', true))
