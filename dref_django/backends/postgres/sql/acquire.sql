-- Acquires a free lease without waiters: $1 space, $2 name, $3 owner, $4 time to live, $5 meta, $6 now, $7 the caller's
-- advisory lock key (0: none). If no row is returned, dref_lease_one() handles the command. The clock is read once,
-- before the row is locked. That is safe: the holder counts from an even earlier moment, when it sent the command.
INSERT INTO dref_lease AS t (space, name, owner, token, since, deadline, meta, session, born)
SELECT $1, $2, $3, greatest(1, now), now, now + $4::bigint, $5, $7::bigint, now
FROM (SELECT dref_now($6) AS now) AS clock
WHERE $7 = 0 OR (set_config('synchronous_commit', 'off', true) = 'off' AND NOT pg_try_advisory_xact_lock_shared($7))
ON CONFLICT (space, name) DO UPDATE SET
    owner = $3, token = greatest(t.token + 1, excluded.since), since = excluded.since, deadline = excluded.deadline, meta = $5,
    session = $7
WHERE t.deadline <= excluded.since AND t.waiters = '{}'
RETURNING token
