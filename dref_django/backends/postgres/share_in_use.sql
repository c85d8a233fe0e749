-- The fraction of max_connections that is in use.
SELECT (SELECT sum(numbackends) FROM pg_stat_database)::float8 / current_setting('max_connections')::float8
