-- The tables, columns and functions that this release needs and the database lacks, as an array.
SELECT ARRAY(
    SELECT DISTINCT CASE WHEN to_regclass(t.name) IS NULL THEN 'table ' || t.name ELSE 'column ' || t.name || '.' || c END
    FROM (VALUES
        ('dref_meta', '{key, value}'),
        ('dref_entry', '{space, name, num, data, version, base, existed, deadline, op, result, ring}'),
        ('dref_lease', '{space, name, owner, token, since, deadline, meta, waiters, expiries, session, born}')
    ) AS t (name, columns), unnest(t.columns::text[]) AS c
    WHERE NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass(t.name) AND attname = c::name)
    UNION ALL
    SELECT 'function ' || f.name
    FROM (VALUES
        ('dref_now', 1), ('dref_marks', 1), ('dref_earlier_marks', 1), ('dref_one', 13), ('dref_batch', 13),
        ('dref_lease_one', 12), ('dref_leases', 12), ('dref_sweep', 1), ('dref_epoch', 0)
    ) AS f (name, arguments)
    WHERE NOT EXISTS (
        SELECT FROM pg_proc AS p WHERE p.proname = f.name::name AND p.pronargs = f.arguments AND pg_function_is_visible(p.oid))
    ORDER BY 1
)
