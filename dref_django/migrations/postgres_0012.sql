-- An increment is announced only if some process watches it (backends/postgres/watch_keys.py and registry.py).
-- The script can run again at any time. Like a migration, this file never changes.

-- What each listening session watches. A crash empties the table, and also ends every session.
CREATE UNLOGGED TABLE IF NOT EXISTS dref_watch (
    key bigint NOT NULL,      -- stands for a name, a family of names or a prefix; -1: everything, in every space
    session bigint NOT NULL,  -- the key of its advisory lock, as in dref_lease
    PRIMARY KEY (key, session)
);
CREATE INDEX IF NOT EXISTS dref_watch_session ON dref_watch (session);

-- Whether the calling increment must be announced. If not, it holds the gate, a shared advisory lock, until its commit.
-- A new watcher is thus either seen here, or waits and then reads the changed value. A writer never waits for the gate.
CREATE OR REPLACE FUNCTION dref_is_watched(p_keys bigint[]) RETURNS boolean LANGUAGE plpgsql VOLATILE AS $$
BEGIN
    -- The query below needs a snapshot from after the gate was taken. Only a VOLATILE function in this mode gets one.
    IF current_setting('transaction_isolation') <> 'read committed'
        OR NOT pg_try_advisory_xact_lock_shared(1685218662, 2002871395) THEN
        RETURN true;
    END IF;
    RETURN EXISTS (SELECT FROM dref_watch AS w WHERE w.key = ANY (p_keys));
END
$$;

-- Registers keys. Returns false if increments are running that may not have seen them. The caller must then commit, and
-- call dref_await_increments() before it reads.
CREATE OR REPLACE FUNCTION dref_watch_more(p_session bigint, p_keys bigint[]) RETURNS boolean LANGUAGE plpgsql VOLATILE AS $$
BEGIN
    -- A listener must never wait for a standby. The table is not replicated anyway.
    PERFORM set_config('synchronous_commit', 'off', true);
    -- With a named target, this fails while pg_restore has yet to add the primary key, which a duplicate would prevent.
    INSERT INTO dref_watch SELECT k, p_session FROM unnest(p_keys) AS k ON CONFLICT (key, session) DO NOTHING;
    IF NOT FOUND THEN
        RETURN true;
    END IF;
    RETURN pg_try_advisory_xact_lock(1685218662, 2002871395);
END
$$;

-- Waits up to 100 ms for the commits of the increments that hold the gate.
CREATE OR REPLACE FUNCTION dref_await_increments() RETURNS void LANGUAGE plpgsql VOLATILE SET lock_timeout = 100 AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(1685218662, 2002871395);
EXCEPTION WHEN lock_not_available THEN
    NULL;  -- an increment that takes this long is announced in any case
END
$$;

-- Forgets what ended sessions have watched.
CREATE OR REPLACE FUNCTION dref_sweep_watches(p_session bigint) RETURNS void LANGUAGE sql VOLATILE AS $$
    WITH sessions AS MATERIALIZED (SELECT DISTINCT session FROM dref_watch WHERE session <> p_session),
    ended AS MATERIALIZED (SELECT session FROM sessions WHERE pg_try_advisory_xact_lock_shared(session))
    DELETE FROM dref_watch WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM dref_watch WHERE session IN (SELECT session FROM ended) FOR UPDATE SKIP LOCKED))
$$;

-- Some listeners register nothing: those of 0.13.2, and those that connected before this migration. But they call this
-- before they listen, and at each heartbeat, so it registers them for everything. The rest is as in postgres_0001.sql.
CREATE OR REPLACE FUNCTION dref_epoch() RETURNS text LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    v_system text := '';
    v_timeline text := '';
    v_session bigint := nullif(current_setting('dref.session', true), '');
BEGIN
    IF v_session IS NOT NULL AND current_setting('dref.registers', true) IS DISTINCT FROM 'on' THEN
        BEGIN
            IF NOT dref_watch_more(v_session, '{-1}') THEN
                PERFORM dref_await_increments();
            END IF;
        EXCEPTION WHEN OTHERS THEN  -- as in a read-only session; an error would end the process's locks
            NULL;
        END;
    END IF;
    BEGIN
        SELECT system_identifier::text INTO v_system FROM pg_control_system();
    EXCEPTION WHEN insufficient_privilege OR feature_not_supported OR undefined_function THEN
        NULL;
    END;
    BEGIN
        v_timeline := substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8);
    EXCEPTION WHEN OTHERS THEN  -- refused to this user, or a service without WAL files
        NULL;
    END;
    RETURN concat_ws('-', v_system, v_timeline, (SELECT oid FROM pg_database WHERE datname = current_database()),
        (SELECT value FROM dref_meta WHERE key = 'marker'));
END
$$;

-- Every role that can watch must be able to register, also one that may only read values. The table holds only checksums.
GRANT SELECT, INSERT, UPDATE, DELETE ON dref_watch TO PUBLIC;
GRANT EXECUTE ON FUNCTION dref_is_watched, dref_watch_more, dref_await_increments, dref_sweep_watches TO PUBLIC;

-- Registers the listeners that run now for everything, because their next heartbeat would be too late.
INSERT INTO dref_watch
SELECT -1, classid::bigint << 32 | objid::bigint FROM pg_locks
WHERE locktype = 'advisory' AND objsubid = 1 AND mode = 'ExclusiveLock' AND classid::bigint >> 10 = dref_run()
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
ON CONFLICT DO NOTHING;
