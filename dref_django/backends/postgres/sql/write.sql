-- Fast path of an unconditional Write: $1 space, $2 name, $3 integer, $4 bytes, $5 time to live, $6 whether to keep the
-- deadline, $7 idempotency key, $8 now. Returns no row for an expired or deleted entry; dref_one() handles that.
INSERT INTO dref_entry AS t (space, name, num, data, version, deadline, op)
VALUES ($1, $2, $3, $4, greatest(1, dref_now($8)), dref_now($8) + $5::bigint, $7)
ON CONFLICT (space, name) DO UPDATE SET
    num = $3, data = $4, version = greatest(t.version + 1, dref_now($8)), base = t.version, existed = true,
    deadline = CASE WHEN $6::boolean THEN t.deadline ELSE dref_now($8) + $5 END,
    op = $7, result = 1, ring = dref_earlier_marks(t)
WHERE t.deadline IS NULL OR (t.num IS NOT NULL OR t.data IS NOT NULL) AND t.deadline > dref_now($8)
RETURNING version, base, existed, CASE WHEN $6 THEN deadline - dref_now($8) ELSE $5 END, NULL::bigint
