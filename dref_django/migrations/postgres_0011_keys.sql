-- Adds a primary key that a restore beside running workers has left out. It does not lock a table that has its key.
-- The script can run again at any time. Like a migration, this file never changes.
DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_index WHERE indrelid = 'dref_lease'::regclass AND indisunique) THEN
        LOCK TABLE dref_lease;
        -- The highest token stays, so that fencing tokens keep increasing.
        DELETE FROM dref_lease a USING dref_lease b
        WHERE (a.space, a.name) = (b.space, b.name) AND (a.token, a.ctid) < (b.token, b.ctid);
        ALTER TABLE dref_lease ADD PRIMARY KEY (space, name);
    END IF;

    IF NOT EXISTS (SELECT FROM pg_index WHERE indrelid = 'dref_entry'::regclass AND indisunique) THEN
        LOCK TABLE dref_entry;
        IF EXISTS (SELECT FROM dref_entry GROUP BY space, name HAVING count(*) > 1) THEN
            RAISE EXCEPTION 'dref_entry has no primary key and duplicate values, because workers ran during a restore'
            USING HINT = 'Stop the workers, restore again, and run migrate. Or keep the older of each two values, and then '
                'run migrate: DELETE FROM dref_entry a USING dref_entry b '
                'WHERE (a.space, a.name) = (b.space, b.name) AND (a.version, a.ctid) > (b.version, b.ctid);';
        END IF;
        ALTER TABLE dref_entry ADD PRIMARY KEY (space, name);
    END IF;
END
$$;
