-- release.sql for several different names: $1 space, $2 names, $3 owners, $4 tokens, $5 the caller's advisory lock key
-- (0: none). Returns the leases that it has released. It skips leases with waiters and locked rows, so it wakes nobody
-- and never waits for a row. If any of the leases is long, the whole statement is flushed.
-- adds.sql explains the subqueries around the arrays.
WITH own AS (
    SELECT e.* FROM unnest((SELECT $2::text[]), (SELECT $3::text[]), (SELECT $4::bigint[])) AS w (name, owner, token)
    CROSS JOIN LATERAL (
        SELECT s.ctid AS place, s.deadline FROM dref_lease AS s
        WHERE s.space = $1 AND s.name = w.name AND s.owner = w.owner AND s.token = w.token AND s.waiters = '{}'
            AND s.deadline > dref_now(NULL)
        FOR NO KEY UPDATE SKIP LOCKED
    ) AS e
)
UPDATE dref_lease SET owner = '', meta = '', deadline = 0
WHERE ctid = ANY (ARRAY(SELECT place FROM own)) AND (
    SELECT CASE WHEN $5::bigint = 0 OR max(own.deadline) > dref_now(NULL) + 20000000 THEN true
        ELSE set_config('synchronous_commit', 'off', true) = 'off' END FROM own
)
RETURNING name, token
