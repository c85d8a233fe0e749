-- acquire.sql for several different names: $1 space, $2 names, $3 owners, $4 times to live, $5 metas, $6 the caller's
-- advisory lock key (0: none). Returns the leases that it has granted.
-- It skips locked rows. If it waited and its connection broke, it could grant a lease that the caller has acquired on
-- another connection and released meanwhile. Only a row that is being inserted cannot be skipped: lock_timeout limits
-- that wait, and the order of names, which is that of dref_leases(), prevents a deadlock.
-- adds.sql explains the subqueries around the arrays.
WITH clock AS MATERIALIZED (
    SELECT dref_now(NULL) AS now, set_config('lock_timeout', '10', true)
    WHERE $6 = 0 OR (set_config('synchronous_commit', 'off', true) = 'off' AND NOT pg_try_advisory_xact_lock_shared($6))
), wanted AS MATERIALIZED (
    SELECT * FROM clock, unnest((SELECT $2::text[]), (SELECT $3::text[]), (SELECT $4::bigint[]), (SELECT $5::text[]))
        AS w (name, owner, ttl, meta)
    ORDER BY name COLLATE "C"
)
INSERT INTO dref_lease AS t (space, name, owner, token, since, deadline, meta, session, born)
SELECT $1, w.name, w.owner, now, now, now + w.ttl, w.meta, $6::bigint, now
FROM wanted AS w
WHERE coalesce(
    (  -- free
        SELECT true FROM dref_lease AS s WHERE s.space = $1 AND s.name = w.name AND s.deadline <= now AND s.waiters = '{}'
        FOR NO KEY UPDATE SKIP LOCKED
    ),
    (SELECT false FROM dref_lease AS s WHERE s.space = $1 AND s.name = w.name),  -- taken, or its row is locked
    true  -- new
)
ON CONFLICT (space, name) DO UPDATE SET
    owner = excluded.owner, token = greatest(t.token + 1, excluded.since), since = excluded.since,
    deadline = excluded.deadline, meta = excluded.meta, session = excluded.session
WHERE t.deadline <= excluded.since AND t.waiters = '{}'
RETURNING name, token
