-- Lets the flusher of mirrored columns find increments that were not announced (backends/postgres/polling.py).
-- The script can run again at any time. Like a migration, this file never changes.

-- The entries under p_prefixes whose version is p_since or later. It needs the index dref_entry_changed, which only
-- some sites have (backends/postgres/change_index.py). The planner underrates that index. Behind a pooler, only a
-- function can change the planner's settings.
CREATE OR REPLACE FUNCTION dref_changed(p_space text, p_prefixes text[], p_since bigint, p_limit bigint)
RETURNS TABLE (r_name text, r_version bigint) LANGUAGE sql STABLE
SET enable_seqscan = off SET enable_bitmapscan = on SET jit = off AS $$
    SELECT name, version FROM dref_entry
    WHERE version >> 18 >= p_since >> 18 AND version >= p_since
        AND (space = p_space AND name ^@ ANY (p_prefixes)) IS TRUE  -- "IS TRUE" rules out a walk of the primary key
    LIMIT p_limit
$$;

-- It runs with the caller's privileges, so it shows nothing that the caller could not select.
GRANT EXECUTE ON FUNCTION dref_changed TO PUBLIC;
