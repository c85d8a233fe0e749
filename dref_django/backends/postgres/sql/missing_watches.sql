-- The parts of the registry of watchers that the database lacks, as an array. Without them, every increment is announced.
SELECT ARRAY(
    SELECT 'table dref_watch' WHERE to_regclass('dref_watch') IS NULL
    UNION ALL
    SELECT 'function ' || f.name
    FROM (VALUES
        ('dref_is_watched', 1), ('dref_watch_more', 2), ('dref_await_increments', 0), ('dref_sweep_watches', 1)
    ) AS f (name, arguments)
    WHERE NOT EXISTS (
        SELECT FROM pg_proc AS p WHERE p.proname = f.name::name AND p.pronargs = f.arguments AND pg_function_is_visible(p.oid))
    ORDER BY 1
)
