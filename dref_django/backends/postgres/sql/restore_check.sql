-- Makes writes.sql or deletes.sql depend on a restore's marker. Further arguments: its name, which is also among the
-- names, and its version. The marker is locked when its turn comes in name order, so no deadlock is possible. OFFSET 0
-- keeps this filter above the sort. Earlier names are changed by then, so only an error can undo them: the cast fails.
WHERE CASE WHEN w.name <> ${name}::text THEN true
    WHEN EXISTS (
        SELECT FROM dref_entry AS m
        WHERE m.space = $1 AND m.name = ${name} AND m.version = ${version}::bigint AND m.deadline IS NULL
        FOR NO KEY UPDATE
    ) THEN false
    ELSE ('dref: another restore has changed ' || w.name)::boolean END
