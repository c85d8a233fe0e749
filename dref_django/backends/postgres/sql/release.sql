-- Releases a lease, and reserves it for the first waiter: $1 space, $2 name, $3 owner, $4 token (0: any), $5 now, $6 the
-- caller's advisory lock key (0: none), $7 the prefix of its owners, $8 the prefix of the per-process channels.
-- If no row is returned, as when a waiter has expired, dref_lease_one() handles the command.
-- A crash may undo a release that was not flushed, and the lease then lasts until its deadline. So that of a long lease
-- is flushed.
UPDATE dref_lease SET owner = '', meta = '', deadline = 0,
    expiries = CASE WHEN waiters = '{}' THEN expiries ELSE least(expiries[1], dref_now($5) + 1000000) || expiries[2:] END
WHERE space = $1 AND name = $2 AND owner = $3 AND $4::bigint IN (0, token) AND deadline > dref_now($5)
    AND $3 <> ALL (waiters) AND dref_now($5) < ALL (expiries)
    AND CASE WHEN $6::bigint = 0 OR deadline > dref_now($5) + 20000000 THEN true
        ELSE set_config('synchronous_commit', 'off', true) = 'off' END
RETURNING token, waiters[1], CASE WHEN NOT starts_with(waiters[1], $7::text) THEN pg_notify(
    $8::text || left(encode(sha256(convert_to(split_part(waiters[1], '/', 1), 'UTF8')), 'hex'), 24),
    waiters[1] || ' ' || name)::text END
