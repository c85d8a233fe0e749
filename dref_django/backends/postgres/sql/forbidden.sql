-- The number of privileges on our tables that this user lacks.
SELECT count(*) FROM unnest(ARRAY['dref_entry', 'dref_lease']) AS t
CROSS JOIN unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS p WHERE NOT has_table_privilege(t, p)
