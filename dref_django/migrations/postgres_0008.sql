-- The commands Append and Take. This only adds functions, so processes of earlier releases notice nothing.
-- The script can run again at any time. Like a migration, this file never changes.
--
-- Behind a pooler and in a joined transaction the session's settings are not ours. So the functions themselves turn
-- off sequential scans: a plan that was cached while the table was tiny would read all of it.

-- The number that an Append gives out for this value; NULL if it begins with no number below 2^53.
CREATE OR REPLACE FUNCTION dref_next_number(p_data bytea) RETURNS bigint LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN length(p_data) >= 8 AND substr(p_data, 1, 8) < '\x0020'::bytea
        THEN ('x' || encode(substr(p_data, 1, 8), 'hex'))::bit(64)::bigint + 1 END
$$;

-- One Append. The result is that of dref_one(); r_num is the new number.
CREATE OR REPLACE FUNCTION dref_append(
    p_space text, p_now bigint, p_name text, p_record bytea, p_max_size bigint, p_op bytea,
    OUT r_status smallint, OUT r_num bigint, OUT r_data bytea, OUT r_version bigint, OUT r_base bigint,
    OUT r_existed boolean, OUT r_left bigint, OUT r_ring bytea
) LANGUAGE plpgsql VOLATILE SET enable_seqscan = off AS $$
DECLARE
    v_now bigint;
    v_number bigint;
    v_is_locked boolean := false;
BEGIN
    -- A refusal needs no lock, and so no flush to the disk. Before a change, lock the row and look again.
    LOOP
        v_now := dref_now(p_now);
        SELECT o.r_num, o.r_data, o.r_version, o.r_base, o.r_existed, o.r_left
        INTO r_num, r_data, r_version, r_base, r_existed, r_left
        FROM dref_one(p_space, v_now, 1::smallint, p_name, NULL, NULL, NULL, NULL, NULL, NULL, NULL, false, '') AS o;
        v_number := dref_next_number(r_data);
        r_status := CASE WHEN NOT r_existed THEN 2 WHEN v_number IS NULL THEN 3
            WHEN length(r_data) + length(p_record) > p_max_size THEN 2 ELSE 0 END;
        IF r_status <> 0 THEN
            RETURN;
        END IF;
        EXIT WHEN v_is_locked;
        PERFORM FROM dref_entry t WHERE t.space = p_space AND t.name = p_name FOR NO KEY UPDATE;
        v_is_locked := FOUND;
    END LOOP;
    r_version := greatest(r_base + 1, v_now);
    UPDATE dref_entry t SET data = int8send(v_number) || p_record || substr(r_data, 9), version = r_version,
        base = r_base, existed = true, op = p_op, result = v_number,
        ring = CASE WHEN p_op = '' THEN dref_marks(t) ELSE dref_earlier_marks(t) END
    WHERE t.space = p_space AND t.name = p_name;
    r_num := v_number; r_data := NULL;
END
$$;

-- As dref_batch() in postgres_0007.sql, with one more kind: 8 is an Append of p_data, up to the size p_num.
CREATE OR REPLACE FUNCTION dref_batch_with_appends(
    p_space text, p_now bigint, p_kind smallint[], p_name text[], p_num bigint[], p_data bytea[], p_start bigint[],
    p_stop bigint[], p_initial bigint[], p_expect bigint[], p_ttl bigint[], p_keep boolean[], p_op bytea[]
) RETURNS TABLE (
    r_place integer, r_status smallint, r_num bigint, r_data bytea, r_version bigint, r_base bigint, r_existed boolean,
    r_left bigint, r_ring bytea
) LANGUAGE plpgsql VOLATILE SET enable_seqscan = off AS $$
DECLARE
    v_name text;
    v_now bigint;
    v_placeholders text[] := '{}';
BEGIN
    FOR v_name IN SELECT DISTINCT n COLLATE "C" FROM unnest(p_name) AS n ORDER BY 1 LOOP
        LOOP
            PERFORM FROM dref_entry t WHERE t.space = p_space AND t.name = v_name FOR NO KEY UPDATE;
            EXIT WHEN FOUND;
            INSERT INTO dref_entry (space, name, version, deadline) VALUES (p_space, v_name, 0, 0) ON CONFLICT DO NOTHING;
            IF FOUND THEN
                v_placeholders := v_placeholders || v_name;
                EXIT;
            END IF;
        END LOOP;
    END LOOP;
    v_now := dref_now(p_now);
    BEGIN
        FOR i IN 1 .. cardinality(p_name) LOOP
            IF p_kind[i] = 8 THEN
                SELECT o.* INTO r_status, r_num, r_data, r_version, r_base, r_existed, r_left, r_ring
                FROM dref_append(p_space, v_now, p_name[i], p_data[i], p_num[i], p_op[i]) AS o;
            ELSE
                SELECT o.* INTO r_status, r_num, r_data, r_version, r_base, r_existed, r_left, r_ring FROM dref_one(
                    p_space, v_now, p_kind[i], p_name[i], p_num[i], p_data[i], p_start[i], p_stop[i], p_initial[i],
                    p_expect[i], p_ttl[i], p_keep[i], p_op[i]) AS o;
            END IF;
            r_place := i;
            IF r_status IN (1, 2, 3) THEN
                RAISE EXCEPTION USING ERRCODE = 'DREF1';
            END IF;
            RETURN NEXT;
        END LOOP;
    EXCEPTION WHEN SQLSTATE 'DREF1' THEN
        RETURN NEXT;
    END;
    FOREACH v_name IN ARRAY v_placeholders LOOP
        DELETE FROM dref_entry t WHERE t.space = p_space AND t.name = v_name AND t.version = 0;
    END LOOP;
END
$$;

-- One Take, by the rule in core/windows.py. p_periods are milliseconds. r_num is what remains, r_left the wait.
--
-- It needs no `base`, since it sends no notice. By the server's clock it writes -1 there: dref_sweep_takes() may remove
-- the row at its deadline. A test's clock may stand still, so its rows stay for an hour like all others.
CREATE OR REPLACE FUNCTION dref_take(
    p_space text, p_now bigint, p_name text, p_cost bigint, p_periods bigint[], p_limits bigint[],
    OUT r_status smallint, OUT r_num bigint, OUT r_data bytea, OUT r_version bigint, OUT r_left bigint,
    OUT r_existed boolean
) LANGUAGE plpgsql VOLATILE SET enable_seqscan = off AS $$
DECLARE
    e dref_entry;
    v_is_contended boolean := false;
    v_now bigint;
    v_live boolean;
    v_text text;
    v_tallies bigint[];
    v_kept bigint[];
    v_period bigint;
    v_room bigint;
    v_wait bigint;
    v_end bigint;
    v_taken bigint;
    v_deadline bigint;
    v_data bytea;
    v_base bigint := CASE WHEN p_now IS NULL THEN -1 ELSE 0 END;
BEGIN
    r_version := 0; r_existed := false;
    -- The first round takes no lock, so a refusal writes nothing at all. Its change is a compare-and-set.
    LOOP
        IF v_is_contended THEN
            SELECT * INTO e FROM dref_entry t WHERE t.space = p_space AND t.name = p_name FOR NO KEY UPDATE;
        ELSE
            SELECT * INTO e FROM dref_entry t WHERE t.space = p_space AND t.name = p_name;
        END IF;
        v_now := dref_now(p_now);
        v_live := (e.num IS NOT NULL OR e.data IS NOT NULL) AND coalesce(e.deadline > v_now, true);
        v_tallies := '{}';
        IF v_live THEN
            v_text := encode(e.data, 'escape');
            -- Not one pattern with bounds for the digits: that takes longer than all the rest.
            IF v_text IS NULL OR v_text !~ '^\[[1-9][0-9]*(?:,[1-9][0-9]*)*\]$' OR v_text ~ '[0-9]{16}' THEN
                EXIT;
            END IF;
            v_tallies := translate(v_text, '[]', '{}')::bigint[];
            EXIT WHEN cardinality(v_tallies) % 3 <> 0;
        END IF;

        r_num := NULL; r_left := NULL; v_kept := '{}';
        FOR i IN 1 .. cardinality(v_tallies) BY 3 LOOP
            IF v_tallies[i] >= 1000000000000 OR v_tallies[i + 1] >= 10000000000000 THEN
                v_kept := NULL;
                EXIT;
            ELSIF v_tallies[i + 1] * 1000 > v_now THEN
                v_kept := v_kept || v_tallies[i:i + 2];
            END IF;
        END LOOP;
        EXIT WHEN v_kept IS NULL;

        FOR w IN 1 .. cardinality(p_periods) LOOP
            v_room := p_limits[w]; v_wait := NULL;
            FOR i IN REVERSE cardinality(v_kept) - 2 .. 1 BY 3 LOOP
                IF v_kept[i] = p_periods[w] THEN
                    v_room := greatest(v_room - v_kept[i + 2], 0);
                    IF v_room < p_cost AND v_wait IS NULL THEN
                        v_wait := v_kept[i + 1] * 1000 - v_now;
                    END IF;
                END IF;
            END LOOP;
            r_num := least(r_num, v_room); r_left := greatest(r_left, v_wait);
        END LOOP;
        IF r_num < p_cost THEN
            r_status := 2;
            RETURN;
        END IF;

        FOREACH v_period IN ARRAY p_periods LOOP
            v_tallies := v_kept; v_kept := '{}'; v_taken := p_cost; v_end := v_now / 1000 + v_period + 1;
            FOR i IN 1 .. cardinality(v_tallies) BY 3 LOOP
                IF v_tallies[i] = v_period AND v_tallies[i + 1] * 16 / v_period >= v_end * 16 / v_period THEN
                    v_taken := v_taken + v_tallies[i + 2];
                ELSE
                    v_kept := v_kept || v_tallies[i:i + 2];
                END IF;
            END LOOP;
            v_kept := v_kept || ARRAY[v_period, v_end, v_taken];
        END LOOP;
        v_deadline := 0;  -- rounded up to a sixteenth, so that most updates leave the index alone (HOT)
        FOR i IN 1 .. cardinality(v_kept) BY 3 LOOP
            v_deadline := greatest(v_deadline, ((v_kept[i + 1] * 16 / v_kept[i] + 1) * v_kept[i] + 15) / 16 * 1000);
        END LOOP;
        v_data := convert_to('[' || array_to_string(v_kept, ',') || ']', 'UTF8');

        v_text := set_config('synchronous_commit', 'off', true);  -- a crash may forget the last moments
        IF e.version IS NULL THEN
            INSERT INTO dref_entry (space, name, data, version, base, deadline)
            VALUES (p_space, p_name, v_data, greatest(1, v_now), v_base, v_deadline) ON CONFLICT DO NOTHING;
        ELSE
            UPDATE dref_entry t SET num = NULL, data = v_data, base = v_base, existed = v_live, deadline = v_deadline,
                version = greatest(t.version + 1 + (NOT v_live AND (t.num IS NOT NULL OR t.data IS NOT NULL))::integer, v_now),
                op = '', result = 0, ring = CASE WHEN t.deadline + 3600000000 <= v_now THEN '' ELSE dref_marks(t) END
            WHERE t.space = p_space AND t.name = p_name AND t.version = e.version;
        END IF;
        IF FOUND THEN
            r_status := 0; r_num := r_num - p_cost;
            RETURN;
        END IF;
        v_is_contended := true;
    END LOOP;

    -- A Take did not write this value.
    r_status := 3; r_num := e.num; r_data := e.data; r_version := e.version; r_left := e.deadline - v_now; r_existed := true;
END
$$;

-- Removes up to p_limit rows of Take whose deadlines lie between p_from and now. Returns whether there may be more, and
-- the next p_from. With it, a process passes other expired rows, which stay for an hour, only once.
CREATE OR REPLACE FUNCTION dref_sweep_takes(p_from bigint, p_limit integer, OUT r_more boolean, OUT r_from bigint)
LANGUAGE plpgsql VOLATILE SET enable_seqscan = off SET enable_sort = off AS $$
DECLARE
    v_now bigint := dref_now(NULL);
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    WITH removed AS (
        DELETE FROM dref_entry t WHERE t.ctid = ANY (ARRAY(
            SELECT g.ctid FROM dref_entry g WHERE g.deadline BETWEEN p_from AND v_now AND g.base = -1
            ORDER BY g.deadline LIMIT p_limit FOR UPDATE SKIP LOCKED))
        RETURNING t.deadline
    )
    SELECT count(*) = p_limit, CASE WHEN count(*) = p_limit THEN max(deadline) ELSE v_now END INTO r_more, r_from
    FROM removed;
END
$$;
