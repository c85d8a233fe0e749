-- Unconditional Writes: $1 space, $2 names, $3 integers, $4 bytes, $5 times to live, $6 idempotency keys, $7 now.
-- Like dref_batch(), it locks the rows in name order. adds.sql explains the subqueries around the arrays, and
-- restore_check.sql the placeholder.
INSERT INTO dref_entry AS t (space, name, num, data, version, deadline, op)
SELECT $1, w.name, w.num, w.data, w.version, w.version + w.ttl, w.op
FROM (
    SELECT *, greatest(1, dref_now($7)) AS version
    FROM unnest(
        (SELECT $2::text[]), (SELECT $3::bigint[]), (SELECT $4::bytea[]), (SELECT $5::bigint[]), (SELECT $6::bytea[])
    ) AS u (name, num, data, ttl, op)
    ORDER BY name COLLATE "C" OFFSET 0
) AS w
{check}
ON CONFLICT (space, name) DO UPDATE SET (num, data, version, base, existed, deadline, op, result, ring) = (
    SELECT excluded.num, excluded.data, greatest(base + 1, now), base, is_live,
        now + (excluded.deadline - excluded.version), excluded.op,
        is_live::integer, CASE WHEN base = 0 THEN '' ELSE dref_earlier_marks(t) END
    FROM dref_now($7) AS now,
        LATERAL (SELECT t.num IS NOT NULL OR t.data IS NOT NULL) AS f (is_filled),
        LATERAL (SELECT t.deadline IS NULL OR is_filled AND t.deadline > now) AS l (is_live),
        LATERAL (
            SELECT CASE WHEN is_live THEN t.version
                WHEN t.deadline + 3600000000 > now THEN t.version + is_filled::integer ELSE 0 END
        ) AS b (base)
)
RETURNING name, version, base, existed
