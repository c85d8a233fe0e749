-- Layout 1: the tables and functions of the PostgreSQL back end, run by migration 0001. Once released, this file never
-- changes. A later layout gets its own file and migration, which only adds, so that old processes keep working.
--
-- These functions implement the commands that core/store.py and core/leases.py define. The most frequent commands also
-- have a fast path with the same effect: the .sql files in backends/postgres.
-- Times are microseconds since 1970. p_now replaces the server's clock (NULL in production). The clock is read after
-- the row is locked, so an operation that waited for the lock uses the current time.

CREATE TABLE dref_meta (
    key text PRIMARY KEY,
    value text NOT NULL
);
INSERT INTO dref_meta (key, value) VALUES
    ('layout', '1'),         -- the layout of these tables
    ('readable from', '1'),  -- the oldest layout whose processes can still work with them
    ('marker', md5(random()::text || clock_timestamp()::text || pg_backend_pid()::text));

-- One row per name. num: an integer; data: anything else, encoded; both NULL: deleted (the row is kept for an hour).
CREATE TABLE dref_entry (
    space text COLLATE "C" NOT NULL,     -- KEY_PREFIX of the project
    name text COLLATE "C" NOT NULL,      -- "C" is the order of code points
    num bigint,
    data bytea,
    version bigint NOT NULL,
    base bigint NOT NULL DEFAULT 0,      -- the version before
    existed boolean NOT NULL DEFAULT false,  -- whether there was a value before this version
    deadline bigint,                     -- expiry time, or the time of deletion; NULL: never expires
    op bytea NOT NULL DEFAULT '',        -- idempotency key of the mutation that made this version, 8 bytes; '': it had none
    result bigint NOT NULL DEFAULT 0,    -- and its result: the sum of an Add, else whether there was a value before
    ring bytea NOT NULL DEFAULT '',      -- earlier mutations, 24 bytes each: idempotency key, version, result; 8 with this one
    PRIMARY KEY (space, name)
) WITH (fillfactor = 50);                -- room for updates within the page (HOT), which leave the index alone
ALTER TABLE dref_entry ALTER COLUMN data SET STORAGE EXTERNAL;  -- compressing 100 KB costs 3 ms per write
ALTER TABLE dref_entry ALTER COLUMN ring SET STORAGE PLAIN, ALTER COLUMN op SET STORAGE PLAIN;
CREATE INDEX dref_entry_deadline ON dref_entry (deadline) WHERE deadline IS NOT NULL;

CREATE TABLE dref_lease (
    space text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    owner text NOT NULL DEFAULT '',      -- '': free, or blocked without a holder until the deadline
    token bigint NOT NULL DEFAULT 0,     -- the fencing token of the last acquisition
    since bigint NOT NULL DEFAULT 0,
    deadline bigint NOT NULL DEFAULT 0,
    meta text NOT NULL DEFAULT '',
    waiters text[] NOT NULL DEFAULT '{}',      -- the queue, in order of arrival
    expiries bigint[] NOT NULL DEFAULT '{}',   -- until when each of them waits
    session bigint NOT NULL DEFAULT 0,   -- the key of the advisory lock that the holder's process holds; 0: none
    born bigint NOT NULL DEFAULT 0,      -- when the row was made
    PRIMARY KEY (space, name)
) WITH (fillfactor = 50);
CREATE INDEX dref_lease_born ON dref_lease (born);  -- for garbage collection; it never changes, so updates stay HOT

CREATE FUNCTION dref_now(p_now bigint) RETURNS bigint LANGUAGE sql VOLATILE PARALLEL SAFE AS $$
    SELECT coalesce(p_now, (date_part('epoch', clock_timestamp()) * 1000000)::bigint)  -- extract() is numeric, and slow
$$;

-- The marks of all remembered mutations, oldest first.
CREATE FUNCTION dref_marks(e dref_entry) RETURNS bytea LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN e.op = '' THEN e.ring ELSE e.ring || e.op || int8send(e.version) || int8send(e.result) END
$$;

-- The last seven marks, which are kept when a new one is added.
CREATE FUNCTION dref_earlier_marks(e dref_entry) RETURNS bytea LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN e.op = '' THEN substr(e.ring, greatest(1, length(e.ring) - 167))
        ELSE substr(e.ring, greatest(1, length(e.ring) - 143)) || e.op || int8send(e.version) || int8send(e.result) END
$$;

-- One command on one entry. Kinds: 1 Read, 2 Check, 3 Write, 4 Add, 5 Delete, 6 Expire, 7 Find.
-- p_expect is Read's `known` too. A splice replaces bytes p_start to p_stop by p_data. r_status: core/commands.py.
CREATE FUNCTION dref_one(
    p_space text, p_now bigint, p_kind smallint, p_name text, p_num bigint, p_data bytea, p_start bigint, p_stop bigint,
    p_initial bigint, p_expect bigint, p_ttl bigint, p_keep boolean, p_op bytea,
    OUT r_status smallint, OUT r_num bigint, OUT r_data bytea, OUT r_version bigint, OUT r_base bigint,
    OUT r_existed boolean, OUT r_left bigint, OUT r_ring bytea
) LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    e dref_entry;
    v_known boolean;
    v_now bigint;
    v_live boolean;
    v_ring bytea;
    v_result bigint;
    v_total numeric;
    v_size bigint;
BEGIN
    -- A condition that does not hold now needs no lock, and so no flush to the disk: versions only rise.
    v_known := p_kind <= 2 OR p_kind = 7 OR coalesce(p_expect > 0, false) AND NOT EXISTS (
        SELECT FROM dref_entry t WHERE t.space = p_space AND t.name = p_name AND t.version = p_expect);
    LOOP
        IF v_known THEN
            SELECT * INTO e FROM dref_entry t WHERE t.space = p_space AND t.name = p_name;
        ELSE
            SELECT * INTO e FROM dref_entry t WHERE t.space = p_space AND t.name = p_name FOR NO KEY UPDATE;
        END IF;
        v_now := dref_now(p_now);

        -- The entry as it stands at v_now.
        r_num := NULL; r_data := NULL; r_left := NULL; r_ring := NULL; v_ring := ''; r_version := 0; v_live := false;
        IF e.version IS NOT NULL THEN
            IF e.deadline IS NULL OR e.deadline > v_now AND (e.num IS NOT NULL OR e.data IS NOT NULL) THEN
                v_live := true;
                r_num := e.num; r_data := e.data; r_version := e.version; v_ring := dref_marks(e);
                r_left := e.deadline - v_now;
            ELSIF e.deadline + 3600000000 > v_now THEN
                r_version := e.version + (e.num IS NOT NULL OR e.data IS NOT NULL)::integer;
                v_ring := dref_marks(e);
            END IF;
        END IF;
        r_base := r_version;
        r_existed := v_live;
        r_status := 0;

        -- Cases that change nothing. A failed command returns the current value.
        IF p_kind = 1 THEN
            IF p_expect = r_version THEN
                r_status := 8; r_num := NULL; r_data := NULL;
            END IF;
            RETURN;
        ELSIF p_kind = 7 THEN
            r_ring := v_ring; r_num := NULL; r_data := NULL;
            RETURN;
        ELSIF p_expect IS NOT NULL AND p_kind <= 5
              AND (CASE WHEN p_expect = 0 THEN v_live ELSE NOT v_live OR r_version <> p_expect END) THEN
            r_status := 1;
            RETURN;
        ELSIF p_kind = 2 THEN
            r_num := NULL; r_data := NULL;
            RETURN;
        ELSIF p_kind = 3 AND p_start IS NOT NULL THEN
            v_size := length(r_data);
            IF v_size IS NULL OR p_start < 0 OR p_start > p_stop OR p_stop > v_size THEN
                r_status := 3;
                RETURN;
            END IF;
        ELSIF p_kind = 4 THEN
            IF r_data IS NOT NULL THEN
                r_status := 3;
                RETURN;
            END IF;
            v_total := coalesce(r_num, p_initial)::numeric + p_num;
            IF v_total NOT BETWEEN -9223372036854775808 AND 9223372036854775807 THEN
                r_status := 2;
                RETURN;
            END IF;
        ELSIF p_kind = 5 AND NOT v_live THEN
            RETURN;
        ELSIF p_kind = 6 AND NOT v_live THEN
            r_status := 1;
            RETURN;
        END IF;

        -- The condition came true meanwhile: change nothing without the row's lock.
        IF v_known THEN
            v_known := false;
            CONTINUE;
        END IF;

        -- The change.
        r_version := greatest(r_version + 1, v_now);
        CASE p_kind
        WHEN 3 THEN
            r_num := p_num;
            IF p_start IS NULL THEN
                r_data := p_data;
            ELSE
                r_data := substr(e.data, 1, p_start::integer) || p_data || substr(e.data, p_stop::integer + 1);
            END IF;
            IF NOT p_keep THEN
                r_left := p_ttl;
            END IF;
        WHEN 4 THEN
            r_num := v_total::bigint;
        WHEN 5 THEN
            r_num := NULL; r_data := NULL; r_left := 0;
        WHEN 6 THEN
            r_left := p_ttl;
        END CASE;
        v_result := CASE WHEN p_kind = 4 THEN r_num ELSE v_live::integer END;
        IF p_op <> '' THEN
            v_ring := substr(v_ring, greatest(1, length(v_ring) - 167));
        END IF;
        IF e.version IS NOT NULL AND p_kind = 6 THEN
            UPDATE dref_entry t SET version = r_version, base = r_base, existed = true, deadline = v_now + r_left,
                op = p_op, result = v_result, ring = v_ring
            WHERE t.space = p_space AND t.name = p_name;
            r_data := NULL;
            RETURN;
        ELSIF e.version IS NOT NULL THEN
            UPDATE dref_entry t SET num = r_num, data = r_data, version = r_version, base = r_base, existed = v_live,
                deadline = v_now + r_left, op = p_op, result = v_result, ring = v_ring
            WHERE t.space = p_space AND t.name = p_name;
        ELSE
            INSERT INTO dref_entry (space, name, num, data, version, base, existed, deadline, op, result, ring)
            VALUES (p_space, p_name, r_num, r_data, r_version, 0, false, v_now + r_left, p_op, v_result, v_ring)
            ON CONFLICT DO NOTHING;
        END IF;
        IF FOUND THEN
            r_data := NULL;
            IF p_kind = 3 THEN
                r_num := NULL;
            END IF;
            RETURN;
        END IF;
        -- Another transaction created or removed the row meanwhile: retry.
    END LOOP;
END
$$;

-- Several commands, all or nothing. When one fails, its row is the last one and nothing is kept; r_place counts from 1.
CREATE FUNCTION dref_batch(
    p_space text, p_now bigint, p_kind smallint[], p_name text[], p_num bigint[], p_data bytea[], p_start bigint[],
    p_stop bigint[], p_initial bigint[], p_expect bigint[], p_ttl bigint[], p_keep boolean[], p_op bytea[]
) RETURNS TABLE (
    r_place integer, r_status smallint, r_num bigint, r_data bytea, r_version bigint, r_base bigint, r_existed boolean,
    r_left bigint, r_ring bytea
) LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    v_name text;
    v_now bigint;
BEGIN
    -- Rows are locked in name order, so that two batches cannot deadlock. An absent name gets a placeholder row to
    -- lock, so that nobody else can create it before the batch commits.
    FOR v_name IN SELECT DISTINCT n COLLATE "C" FROM unnest(p_name) AS n ORDER BY 1 LOOP
        LOOP
            PERFORM FROM dref_entry t WHERE t.space = p_space AND t.name = v_name FOR NO KEY UPDATE;
            EXIT WHEN FOUND;
            INSERT INTO dref_entry (space, name, version, deadline) VALUES (p_space, v_name, 0, 0) ON CONFLICT DO NOTHING;
            EXIT WHEN FOUND;
        END LOOP;
    END LOOP;
    v_now := dref_now(p_now);
    BEGIN
        FOR i IN 1 .. cardinality(p_name) LOOP
            SELECT o.* INTO r_status, r_num, r_data, r_version, r_base, r_existed, r_left, r_ring FROM dref_one(
                p_space, v_now, p_kind[i], p_name[i], p_num[i], p_data[i], p_start[i], p_stop[i], p_initial[i],
                p_expect[i], p_ttl[i], p_keep[i], p_op[i]) AS o;
            r_place := i;
            IF r_status IN (1, 2, 3) THEN
                RAISE EXCEPTION USING ERRCODE = 'DREF1';
            END IF;
            RETURN NEXT;
        END LOOP;
    EXCEPTION WHEN SQLSTATE 'DREF1' THEN
        RETURN NEXT;
    END;
    DELETE FROM dref_entry t WHERE t.space = p_space AND t.name = ANY (p_name) AND t.version = 0;
END
$$;

-- One command on one lease. Kinds: 1 Acquire, 2 Renew, 3 Release, 4 Inspect, 5 Break. p_ttl is Release's `keep` too.
--
-- p_session is the key of the advisory lock that the caller's process holds (0: none). A granted lease stores that key,
-- and is free as soon as nobody holds the advisory lock: then the process, or its connection, has ended.
-- Wakes are sent by NOTIFY in the same commit, on the channel of the owner's process (p_channels plus a hash). Owners
-- that start with p_node belong to the caller's process, which wakes them itself.
CREATE FUNCTION dref_lease_one(
    p_space text, p_now bigint, p_session bigint, p_node text, p_channels text, p_kind smallint, p_name text, p_owner text,
    p_token bigint, p_ttl bigint, p_wait bigint, p_meta text,
    OUT r_status smallint, OUT r_left bigint, OUT r_existed boolean, OUT r_token bigint, OUT r_woken text[],
    OUT r_owner text, OUT r_since bigint, OUT r_meta text, OUT r_waiters text[]
) LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    l dref_lease;
    old dref_lease;
    v_now bigint;
    v_place integer;
    v_wake boolean := false;
BEGIN
    r_status := 0; r_existed := false; r_token := 0; r_woken := '{}';
    IF p_session <> 0 THEN
        -- No flush to disk is needed: a server crash ends all sessions, and so all their leases.
        PERFORM set_config('synchronous_commit', 'off', true);
        IF p_kind <= 2 AND pg_try_advisory_xact_lock_shared(p_session) THEN
            RAISE EXCEPTION 'the listening connection of this process has ended' USING ERRCODE = 'DREF2';
        END IF;
    END IF;

    IF p_kind = 2 THEN
        -- Fast path: a renewal with no expired waiter to remove.
        UPDATE dref_lease AS t SET deadline = dref_now(p_now) + p_ttl
        WHERE t.space = p_space AND t.name = p_name AND t.owner = p_owner AND t.token = p_token
            AND t.deadline > dref_now(p_now) AND t.session IN (0, p_session) AND dref_now(p_now) < ALL (t.expiries)
        RETURNING token, p_ttl INTO r_token, r_left;
        IF FOUND THEN
            RETURN;
        END IF;
        r_token := 0;
    END IF;

    LOOP
        IF p_kind = 4 THEN
            SELECT * INTO l FROM dref_lease t WHERE t.space = p_space AND t.name = p_name;
        ELSE
            SELECT * INTO l FROM dref_lease t WHERE t.space = p_space AND t.name = p_name FOR NO KEY UPDATE;
        END IF;
        EXIT WHEN FOUND OR p_kind <> 1;
        INSERT INTO dref_lease (space, name, born) VALUES (p_space, p_name, dref_now(p_now)) ON CONFLICT DO NOTHING;
    END LOOP;
    v_now := dref_now(p_now);
    IF l.name IS NULL OR p_kind <> 1
            AND v_now >= 3600000000 + greatest(l.deadline, l.token, (SELECT max(x) FROM unnest(l.expiries) AS x)) THEN
        r_status := CASE p_kind WHEN 2 THEN 6 WHEN 4 THEN 4 ELSE 0 END;  -- unused for an hour: counts as absent
        RETURN;
    END IF;
    old := l;
    SELECT coalesce(array_agg(w ORDER BY o), '{}'), coalesce(array_agg(x ORDER BY o), '{}') INTO l.waiters, l.expiries
        FROM unnest(l.waiters, l.expiries) WITH ORDINALITY AS q (w, x, o) WHERE x > v_now;

    -- A lease ends with its holder's process. Its owner may still repeat its Acquire on another session, or release.
    IF l.session NOT IN (0, p_session) AND l.owner <> '' AND l.deadline > v_now
            AND NOT (l.owner = p_owner AND p_kind IN (1, 3)) AND pg_try_advisory_xact_lock_shared(l.session) THEN
        l.owner := ''; l.meta := ''; l.deadline := 0;
    END IF;

    IF p_kind = 1 THEN
        IF l.deadline > v_now AND l.owner = p_owner THEN
            l.deadline := v_now + p_ttl; l.session := p_session;
            r_left := p_ttl;
        ELSIF l.deadline <= v_now AND (l.waiters = '{}' OR l.waiters[1] = p_owner) THEN
            l.waiters := l.waiters[2:]; l.expiries := l.expiries[2:];
            l.owner := p_owner; l.meta := p_meta; l.session := p_session;
            l.token := greatest(l.token + 1, v_now);
            l.since := v_now; l.deadline := v_now + p_ttl;
            r_left := p_ttl;
        ELSE
            r_status := 5;
            v_place := array_position(l.waiters, p_owner);
            IF p_wait > 0 AND v_place IS NULL THEN
                l.waiters := l.waiters || p_owner; l.expiries := l.expiries || (v_now + p_wait);
            ELSIF p_wait > 0 THEN
                l.expiries[v_place] := v_now + p_wait;
            END IF;
            v_wake := l.deadline <= v_now;
            r_left := l.deadline - v_now;
            IF l.session <> 0 AND l.waiters[1] = p_owner THEN
                r_left := least(r_left, 500000);  -- a holder's death sends no wake, so the first waiter polls
            END IF;
        END IF;
    ELSIF p_kind = 2 THEN
        IF l.owner = p_owner AND l.token = p_token AND l.deadline > v_now AND l.session IN (0, p_session) THEN
            l.deadline := v_now + p_ttl;
            r_left := p_ttl;
        ELSE
            r_status := 6;
        END IF;
    ELSIF p_kind = 3 THEN
        v_place := array_position(l.waiters, p_owner);
        IF v_place IS NOT NULL THEN
            l.waiters := l.waiters[:v_place - 1] || l.waiters[v_place + 1:];
            l.expiries := l.expiries[:v_place - 1] || l.expiries[v_place + 1:];
        END IF;
        r_existed := l.deadline > v_now AND l.owner = p_owner AND p_owner <> '' AND p_token IN (0, l.token);
        IF r_existed THEN
            l.owner := ''; l.meta := '';
            l.deadline := CASE WHEN p_ttl > 0 THEN v_now + p_ttl ELSE 0 END;  -- 0: free even if the clock is set back
        END IF;
        v_wake := (r_existed OR v_place IS NOT NULL) AND l.deadline <= v_now;
    ELSIF p_kind = 5 THEN
        r_existed := l.deadline > v_now AND p_token IN (0, l.token);
        IF r_existed THEN
            IF l.owner <> '' THEN
                r_woken := ARRAY[l.owner];
            END IF;
            l.owner := ''; l.meta := ''; l.deadline := 0;
            v_wake := true;
        END IF;
    ELSE
        r_left := greatest(l.deadline - v_now, 0);
        IF r_left = 0 AND l.waiters = '{}' THEN
            r_status := 4;
        ELSE
            r_token := l.token; r_since := l.since; r_waiters := l.waiters;
            r_owner := CASE WHEN r_left > 0 THEN l.owner ELSE '' END;
            r_meta := CASE WHEN r_left > 0 THEN l.meta ELSE '' END;
        END IF;
        RETURN;
    END IF;

    r_token := l.token;
    IF v_wake AND l.waiters <> '{}' THEN
        -- The lease is reserved for the first waiter, which loses its place unless it acquires within a second.
        l.expiries[1] := least(l.expiries[1], v_now + 1000000);
        r_woken := r_woken || l.waiters[1];
        IF p_kind = 1 THEN
            r_left := l.expiries[1] - v_now;
        END IF;
    END IF;
    IF l IS DISTINCT FROM old THEN
        UPDATE dref_lease t SET owner = l.owner, token = l.token, since = l.since, deadline = l.deadline,
            meta = l.meta, waiters = l.waiters, expiries = l.expiries, session = l.session
        WHERE t.space = p_space AND t.name = p_name;
    END IF;
    IF r_woken <> '{}' THEN
        PERFORM pg_notify(
            p_channels || left(encode(sha256(convert_to(split_part(w, '/', 1), 'UTF8')), 'hex'), 24), w || ' ' || p_name)
        FROM unnest(r_woken) AS w WHERE NOT starts_with(w, p_node);
    END IF;
END
$$;

-- Several independent lease commands. They run in name order, so that two batches cannot deadlock;
-- r_place counts from 1.
CREATE FUNCTION dref_leases(
    p_space text, p_now bigint, p_session bigint, p_node text, p_channels text, p_kind smallint[], p_name text[],
    p_owner text[], p_token bigint[], p_ttl bigint[], p_wait bigint[], p_meta text[]
) RETURNS TABLE (
    r_place integer, r_status smallint, r_left bigint, r_existed boolean, r_token bigint, r_woken text[],
    r_owner text, r_since bigint, r_meta text, r_waiters text[]
) LANGUAGE plpgsql VOLATILE AS $$
BEGIN
    FOR r_place IN SELECT o FROM unnest(p_name) WITH ORDINALITY AS u (n, o) ORDER BY n COLLATE "C", o LOOP
        SELECT o.* INTO r_status, r_left, r_existed, r_token, r_woken, r_owner, r_since, r_meta, r_waiters
        FROM dref_lease_one(
            p_space, p_now, p_session, p_node, p_channels, p_kind[r_place], p_name[r_place], p_owner[r_place],
            p_token[r_place], p_ttl[r_place], p_wait[r_place], p_meta[r_place]) AS o;
        RETURN NEXT;
    END LOOP;
END
$$;

-- Garbage collection: removes up to p_limit rows of each table that have not been needed for an hour. One process at a time
-- does it. Returns whether there may be more.
CREATE FUNCTION dref_sweep(p_limit integer) RETURNS boolean LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    v_before bigint := dref_now(NULL) - 3600000000;
    v_entries integer;
    v_leases integer;
BEGIN
    IF NOT pg_try_advisory_xact_lock(hashtextextended('dref_sweep', 0)) THEN
        RETURN false;
    END IF;
    DELETE FROM dref_entry t WHERE t.ctid = ANY (ARRAY(
        SELECT g.ctid FROM dref_entry g WHERE g.deadline <= v_before LIMIT p_limit FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS v_entries = ROW_COUNT;
    DELETE FROM dref_lease t WHERE t.ctid = ANY (ARRAY(
        SELECT g.ctid FROM dref_lease g
        WHERE g.born <= v_before
            AND greatest(g.deadline, g.token, (SELECT max(x) FROM unnest(g.expiries) AS x)) <= v_before
        ORDER BY g.born LIMIT p_limit FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS v_leases = ROW_COUNT;
    RETURN greatest(v_entries, v_leases) >= p_limit;
END
$$;

-- If the result changes, versions may have gone back: another cluster, another database, or a fail-over (timeline).
CREATE FUNCTION dref_epoch() RETURNS text LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    v_system text := '';
    v_timeline text := '';
BEGIN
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
