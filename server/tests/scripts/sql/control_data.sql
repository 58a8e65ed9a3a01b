-- What monitoring agents read from the control file.
SELECT pg_control_version, catalog_version_no, system_identifier <> 0, pg_control_last_modified > '2020-01-01' FROM pg_control_system();
SELECT (pg_control_system()).system_identifier = system_identifier FROM pg_control_system();
SELECT * FROM pg_control_checkpoint() WHERE false;
SET ROLE pg_monitor;
SELECT timeline_id, redo_lsn <= checkpoint_lsn, length(redo_wal_file), next_xid ~ '^[0-9]+:[0-9]+$',
    checkpoint_time <= clock_timestamp() FROM pg_control_checkpoint();
RESET ROLE;
SELECT current_setting('autovacuum_freeze_max_age')::int, current_setting('autovacuum_multixact_freeze_max_age')::int;
