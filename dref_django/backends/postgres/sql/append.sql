-- Fast path of Append: $1 space, $2 name, $3 record, $4 the largest size, $5 idempotency key, $6 now. Returns no row if
-- the entry is absent, full or of the wrong kind; dref_append() handles that.
UPDATE dref_entry AS t SET
    data = int8send(dref_next_number(t.data)) || $3::bytea || substr(t.data, 9), result = dref_next_number(t.data),
    version = greatest(t.version + 1, dref_now($6)), base = t.version, existed = true, op = $5,
    ring = dref_earlier_marks(t)
WHERE t.space = $1 AND t.name = $2 AND length(t.data) + length($3) <= $4::bigint
    AND dref_next_number(t.data) IS NOT NULL AND (t.deadline IS NULL OR t.deadline > dref_now($6))
RETURNING version, base, existed, deadline - dref_now($6), result
