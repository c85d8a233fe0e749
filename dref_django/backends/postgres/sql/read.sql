-- One entry: $1 space, $2 name, $3 now, $4 the version that the reader knows, whose value is not sent again.
SELECT 1, e.num, CASE WHEN e.version IS DISTINCT FROM $4::bigint THEN e.data END,
    e.num IS NOT NULL OR e.data IS NOT NULL, e.version, e.deadline, dref_now($3), ''::bytea
FROM dref_entry AS e WHERE e.space = $1 AND e.name = $2
