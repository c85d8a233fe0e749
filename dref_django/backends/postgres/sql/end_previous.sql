-- Terminates this process's previous listening connection (key {old}) if the server still has it, and waits until it ends.
SELECT pg_terminate_backend(k.pid) FROM pg_locks AS k
WHERE k.locktype = 'advisory' AND k.objsubid = 1 AND k.granted AND k.mode = 'ExclusiveLock'
    AND k.classid::bigint << 32 | k.objid::bigint = {old}
    AND k.database = (SELECT d.oid FROM pg_database AS d WHERE d.datname = current_database());
SELECT pg_advisory_xact_lock_shared({old})
