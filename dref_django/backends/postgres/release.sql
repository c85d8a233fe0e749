-- Releases a lease without waiters: $1 space, $2 name, $3 owner, $4 token (0: any), $5 now, $6 the caller's advisory
-- lock key (0: none). If no row is returned, dref_lease_one() handles the command and wakes the next waiter.
UPDATE dref_lease SET owner = '', meta = '', deadline = 0
WHERE space = $1 AND name = $2 AND owner = $3 AND $4::bigint IN (0, token) AND deadline > dref_now($5) AND waiters = '{}'
    AND ($6::bigint = 0 OR set_config('synchronous_commit', 'off', true) = 'off')
RETURNING token
