-- Whether this user has all privileges on those parts of the registry of watchers that exist.
SELECT bool_and(is_granted) IS NOT false FROM (
    SELECT has_table_privilege(to_regclass('dref_watch'), p) FROM unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS p
    UNION ALL
    SELECT has_function_privilege(oid, 'EXECUTE') FROM pg_proc
    WHERE proname IN ('dref_is_watched', 'dref_watch_more', 'dref_await_increments', 'dref_sweep_watches')
        AND pg_function_is_visible(oid)
) AS privileges (is_granted)
