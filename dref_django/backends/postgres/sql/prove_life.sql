-- Takes the advisory lock on the key {new}, for as long as the process lives. The setting lets look.sql notice a pooler
-- that resets the session, which releases that lock.
SELECT set_config('idle_session_timeout', '0', false), set_config('dref.session', '{new}', false), pg_advisory_lock({new})
