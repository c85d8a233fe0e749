-- Acquires a free lease for the first waiter. The arguments and the clock are those of acquire.sql.
-- If no row is returned, dref_lease_one() handles the command.
UPDATE dref_lease SET owner = $3, token = greatest(token + 1, now), since = now, deadline = now + $4::bigint, meta = $5,
    session = $7::bigint, waiters = waiters[2:], expiries = expiries[2:]
FROM (SELECT dref_now($6) AS now) AS clock
WHERE space = $1 AND name = $2 AND deadline <= now AND waiters[1] = $3 AND now < ALL (expiries)
    AND ($7 = 0 OR (set_config('synchronous_commit', 'off', true) = 'off' AND NOT pg_try_advisory_xact_lock_shared($7)))
RETURNING token
