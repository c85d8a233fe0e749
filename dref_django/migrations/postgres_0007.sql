-- The script can run again at any time. Like a migration, this file never changes.

-- As in postgres_0001.sql, but placeholders are deleted name by name. A plan for `name = ANY (...)` that is cached while
-- the table is small reads all names of the project.
CREATE OR REPLACE FUNCTION dref_batch(
    p_space text, p_now bigint, p_kind smallint[], p_name text[], p_num bigint[], p_data bytea[], p_start bigint[],
    p_stop bigint[], p_initial bigint[], p_expect bigint[], p_ttl bigint[], p_keep boolean[], p_op bytea[]
) RETURNS TABLE (
    r_place integer, r_status smallint, r_num bigint, r_data bytea, r_version bigint, r_base bigint, r_existed boolean,
    r_left bigint, r_ring bytea
) LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    v_name text;
    v_now bigint;
    v_placeholders text[] := '{}';
BEGIN
    -- Rows are locked in name order, so that two batches cannot deadlock. An absent name gets a placeholder row to
    -- lock, so that nobody else can create it before the batch commits.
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
    FOREACH v_name IN ARRAY v_placeholders LOOP
        DELETE FROM dref_entry t WHERE t.space = p_space AND t.name = v_name AND t.version = 0;
    END LOOP;
END
$$;
