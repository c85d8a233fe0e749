-- A page of entries: $1 space, $2 prefix, $3 the highest name with that prefix, $4 after, $5 limit, $6 whether to send
-- values, $7 now, $8 the page's limit in bytes of values. Includes deleted and expired entries, which advance the
-- cursor. The last column is the number of rows before the byte limit is applied.
SELECT e.name, CASE WHEN $6::boolean THEN e.num END, CASE WHEN $6::boolean THEN e.data END,
    e.num IS NOT NULL OR e.data IS NOT NULL, e.version, e.deadline, dref_now($7), e.size, e.found
FROM (
    SELECT p.*, sum(p.size) OVER (ORDER BY p.name) - p.size AS before, count(*) OVER () AS found
    FROM (
        SELECT e.*, CASE WHEN e.num IS NULL THEN coalesce(length(e.data), 0) ELSE 8 END AS size
        FROM dref_entry AS e
        WHERE e.space = $1 AND e.name > $4 AND e.name BETWEEN $2 AND $3
        ORDER BY e.name LIMIT $5::bigint
    ) AS p
) AS e
WHERE NOT $6::boolean OR e.before < $8::bigint
ORDER BY e.name
