-- The functions of Append and Take that the database lacks, as an array. Everything else works without them.
SELECT ARRAY(
    SELECT 'function ' || f.name
    FROM (VALUES
        ('dref_next_number', 1), ('dref_append', 6), ('dref_batch_with_appends', 13), ('dref_take', 6),
        ('dref_sweep_takes', 2)
    ) AS f (name, arguments)
    WHERE NOT EXISTS (
        SELECT FROM pg_proc AS p WHERE p.proname = f.name::name AND p.pronargs = f.arguments AND pg_function_is_visible(p.oid))
    ORDER BY 1
)
