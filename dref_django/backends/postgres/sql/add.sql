-- Fast path of Add: $1 space, $2 name, $3 amount, $4 initial, $5 idempotency key, $6 now. Reads the clock after locking
-- the row. Returns no row if the entry has expired, is not a number, or would overflow; dref_one() handles that.
INSERT INTO dref_entry AS t (space, name, num, version, op, result)
VALUES ($1, $2, $4::bigint + $3::bigint, greatest(1, dref_now($6)), $5, $4 + $3)
ON CONFLICT (space, name) DO UPDATE SET
    num = t.num + $3, version = greatest(t.version + 1, dref_now($6)), base = t.version, existed = true,
    op = $5, result = t.num + $3, ring = dref_earlier_marks(t)
WHERE CASE WHEN $3 > 0 THEN t.num <= 9223372036854775807 - $3 ELSE t.num >= -9223372036854775807 - 1 - $3 END
    AND (t.deadline IS NULL OR t.deadline > dref_now($6))
RETURNING version, base, existed, deadline - dref_now($6), num
