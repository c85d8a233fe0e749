-- add.sql for several different names: $1 space, $2 names, $3 amounts, $4 idempotency keys. Returns the entries that it
-- has changed. It skips absent and locked rows, so it never waits for a row and cannot be part of a deadlock.
-- Nothing is inserted, since each selected row exists and is locked. ON CONFLICT finds it by the index, whereas an
-- UPDATE with a join that was planned for a tiny table would read the whole space.
-- The subqueries hide the length of the arrays. Otherwise PostgreSQL plans a statement for a few names on every call.
INSERT INTO dref_entry AS t (space, name, num, version, op)
SELECT e.space, e.name, w.amount, 0, w.op
FROM unnest((SELECT $2::text[]), (SELECT $3::bigint[]), (SELECT $4::bytea[])) AS w (name, amount, op)
CROSS JOIN LATERAL (
    SELECT s.space, s.name FROM dref_entry AS s WHERE s.space = $1 AND s.name = w.name FOR NO KEY UPDATE SKIP LOCKED
) AS e
ON CONFLICT (space, name) DO UPDATE SET
    num = t.num + excluded.num, version = greatest(t.version + 1, dref_now(NULL)), base = t.version, existed = true,
    op = excluded.op, result = t.num + excluded.num, ring = dref_earlier_marks(t)
WHERE t.num::numeric + excluded.num BETWEEN -9223372036854775808 AND 9223372036854775807
    AND (t.deadline IS NULL OR t.deadline > dref_now(NULL))
RETURNING name, version, base, existed, deadline - dref_now(NULL), num
