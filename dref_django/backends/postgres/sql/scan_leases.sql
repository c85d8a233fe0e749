-- A page of leases: $1 space, $2 prefix, $3 the highest name with that prefix, $4 after, $5 limit, $6 now. Includes
-- free leases, which advance the cursor. A lease whose holder's process has ended is free (its deadline is 0).
-- The run of the server is spelled out as in dref_run(), which tables that are not migrated yet lack.
SELECT l.name, l.owner, l.token, l.since,
    CASE WHEN l.session >> 62 = 1 AND (l.session >> 42) % 1048576
            <> (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint % 1048576 THEN l.deadline
        WHEN l.owner <> '' AND l.session <> 0 AND pg_try_advisory_xact_lock_shared(l.session) THEN 0
        ELSE l.deadline END,
    l.meta, l.waiters, l.expiries, dref_now($6)
FROM (
    SELECT * FROM dref_lease AS e
    WHERE e.space = $1 AND e.name > $4 AND e.name BETWEEN $2 AND $3
    ORDER BY e.name LIMIT $5::bigint
) AS l
ORDER BY l.name
