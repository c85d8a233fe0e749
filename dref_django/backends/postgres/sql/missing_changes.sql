-- The function that lists changed entries, as an array, if the database lacks it. Then flushers are notified instead.
SELECT ARRAY(SELECT 'function dref_changed' WHERE to_regprocedure('dref_changed(text, text[], bigint, bigint)') IS NULL)
