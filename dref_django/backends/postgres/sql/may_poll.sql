-- Before each poll: the server's time, its version, whether it accepts writes, and whether dref_changed() and its index
-- can be used. An index whose build was interrupted exists, but is not valid.
SELECT dref_now(NULL), current_setting('server_version_num')::integer, current_setting('transaction_read_only') = 'off',
    has_function_privilege(to_regprocedure('dref_changed(text, text[], bigint, bigint)'), 'EXECUTE') IS TRUE AND EXISTS (
        SELECT FROM pg_index
        WHERE indexrelid = to_regclass('dref_entry_changed') AND indrelid = to_regclass('dref_entry') AND indisvalid)
