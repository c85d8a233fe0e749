-- Unconditional Deletes: $1 space, $2 names, $3 idempotency keys, $4 now. Like dref_batch(), it locks the rows in name
-- order, and an absent name gets a placeholder to lock. Its deadline is so old that it counts as never written, and
-- that dref_sweep() removes it. adds.sql explains the subqueries around the arrays, and restore_check.sql the placeholder
-- in braces.
WITH written AS (
    INSERT INTO dref_entry AS t (space, name, version, deadline, op)
    SELECT $1, w.name, 0, -3600000000, w.op
    FROM (
        SELECT * FROM unnest((SELECT $2::text[]), (SELECT $3::bytea[])) AS u (name, op) ORDER BY name COLLATE "C" OFFSET 0
    ) AS w
    {check}
    ON CONFLICT (space, name) DO UPDATE SET
        num = NULL, data = NULL, version = greatest(t.version + 1, dref_now($4)), base = t.version, existed = true,
        deadline = dref_now($4), op = excluded.op, result = 1, ring = dref_earlier_marks(t)
    WHERE t.deadline IS NULL OR (t.num IS NOT NULL OR t.data IS NOT NULL) AND t.deadline > dref_now($4)
    RETURNING name, version, base, existed
)
SELECT * FROM written
UNION ALL
-- The entries that had expired or were deleted before. They are locked already; FOR gives their newest state.
SELECT w.name, e.version, e.version, false
FROM unnest((SELECT $2::text[])) AS w (name)
CROSS JOIN LATERAL (
    SELECT CASE WHEN s.deadline + 3600000000 > dref_now($4)
        THEN s.version + (s.num IS NOT NULL OR s.data IS NOT NULL)::integer ELSE 0 END
    FROM dref_entry AS s WHERE s.space = $1 AND s.name = w.name FOR NO KEY UPDATE
) AS e (version)
WHERE w.name NOT IN (SELECT name FROM written)
