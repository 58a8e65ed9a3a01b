//! Incremental backups, schedules, expiry, privileges and secrets.

use cairn_sql::redact;
use cairn_txn::{DbConfig, TestingKnobs};

use super::storage::MemoryStorage;
use super::{column, config, connect, sleep_ms, with_cluster, with_configured_cluster};

#[test]
fn incremental_backups_restore_each_state() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        // About 5 MB, which makes several segments. Values below 8 KiB are stored uncompressed.
        admin.sql("CREATE TABLE t (id int PRIMARY KEY, v text, w text)").await;
        let fill = |ids: &str| {
            let value = "repeat(md5(g::text), 250)";
            format!("INSERT INTO t SELECT g, {value}, {value} FROM generate_series({ids}) g")
        };
        let summary = "SELECT count(*), sum(id), sum(hashtext(id || left(v, 40)) + length(v)::int8) FROM";
        let mut states = Vec::new();
        // Each change, the kind of the next backup, and the most that it may write in percent.
        for (change, kind, max_percent) in [
            (fill("1000, 300000, 1000").as_str(), "full", 100),
            ("SELECT", "incremental", 0),
            (
                "UPDATE t SET v = 'x' WHERE id % 50000 = 0; DELETE FROM t WHERE id % 70000 = 1000",
                "incremental",
                5,
            ),
            ("DELETE FROM t WHERE v = 'x'; INSERT INTO t VALUES (0, ''), (1000, '')", "incremental", 5),
            (fill("2001, 2200").as_str(), "incremental", 70),
            ("DELETE FROM t WHERE id < 200000", "incremental", 50),
            (fill("5, 200000, 9000").as_str(), "incremental", 50),
            (
                &format!("SELECT create_distributed_table('t', 'id'); {}", fill("7, 300000, 1500")),
                "full",
                100,
            ),
            ("UPDATE t SET v = 'x' WHERE id = 7", "incremental", 5),
            ("TRUNCATE t; INSERT INTO t VALUES (1, 'new')", "full", 100),
        ] {
            admin.sql(change).await;
            admin.sql("BACKUP INTO 'b'").await;
            let listed = admin.sql("SHOW BACKUPS IN 'b'").await.pop().unwrap();
            let [bytes, new_bytes] = [4, 5].map(|position| column(&listed, position).parse::<u64>().unwrap());
            assert!(
                column(&listed, 2) == kind && new_bytes * 100 <= bytes * max_percent,
                "{change}: {listed}"
            );
            states.push((admin.time(&node).await, admin.sql(&format!("{summary} t")).await));
        }
        for (time, expected) in states {
            admin
                .sql(&format!("RESTORE TABLE t FROM 'b' AS OF SYSTEM TIME '{time}' WITH (new_name = 'r')"))
                .await;
            assert_eq!(admin.sql(&format!("{summary} r; DROP TABLE r")).await, expected);
        }
        admin
            .script("RESTORE TABLE t FROM 'b' AS OF SYSTEM TIME '-1h' => 42704\nBACKUP INTO 'b' WITH (full)")
            .await;
        assert_eq!(column(&admin.sql("SHOW BACKUPS IN 'b'").await.pop().unwrap(), 2), "full");
    });
}

/// Changes rows in all segments but the last, and collects the tombstones before each backup.
fn back_up_scattered_changes(faults: TestingKnobs) {
    let config = DbConfig { faults, gc_ttl_micros: 0, ..config() };
    with_configured_cluster(1, config, &MemoryStorage::default(), async |node, mut admin, _| {
        admin
            .script(
                "CREATE TABLE t (id int PRIMARY KEY, v text)
             INSERT INTO t SELECT 2 * g, repeat(md5(g::text), 200) FROM generate_series(1, 600) g
             BACKUP INTO 'b'",
            )
            .await;
        let seconds = || node.db().store().env().clock.monotonic_nanos() / 1_000_000_000;
        let summary = "SELECT count(*), sum(hashtext(id || left(v, 40))) FROM";
        for change in [
            "UPDATE t SET v = 'x' WHERE id IN (2, 600); DELETE FROM t WHERE id IN (4, 602)",
            "INSERT INTO t VALUES (4, 'again'), (5, 'new'); DELETE FROM t WHERE id = 600",
        ] {
            admin.sql(change).await;
            // At this rate, reading one segment takes more than 2 minutes.
            admin.script("VACUUM (PURGE_HISTORY)\nALTER SYSTEM SET max_backup_rate = '10kB'").await;
            let start = seconds();
            admin.sql("BACKUP INTO 'b'").await;
            assert!(seconds() - start < 3, "the backup has read unchanged rows");
            admin.sql("ALTER SYSTEM RESET max_backup_rate").await;
            admin.sql("RESTORE TABLE t FROM 'b' WITH (new_name = 'r')").await;
            let restored = admin.sql(&format!("{summary} r; DROP TABLE r")).await;
            assert_eq!(restored, admin.sql(&format!("{summary} t")).await, "the restored table differs");
        }
    });
}

#[test]
fn an_incremental_backup_reads_only_the_changes() {
    back_up_scattered_changes(TestingKnobs::default());
}

#[test]
#[should_panic(expected = "differs")]
fn a_patch_without_deletions_is_detected() {
    back_up_scattered_changes(TestingKnobs { patch_without_deletions: true, ..TestingKnobs::default() });
}

#[test]
fn schedules_take_backups_and_expiry_keeps_shared_objects() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, storage| {
        admin
            .script(
                "CREATE TABLE fixed AS SELECT 7 AS v; CREATE TABLE changing AS SELECT 0 AS v
             BACKUP DATABASE template1 INTO 'b'
             CREATE SCHEDULE s EVERY '0s' FOR BACKUP INTO 'b' => 22023
             CREATE SCHEDULE s EVERY '10s' FOR BACKUP INTO 'b' WITH (retention = '25s')
             CREATE SCHEDULE s EVERY '10s' FOR BACKUP INTO 'b' => 42710",
            )
            .await;
        let first_backup = node.metrics().last_backup.get();
        storage.state().objects.insert("b/data/notes.txt".into(), "not ours".into());
        sleep_ms(&node, 5000).await;
        for _ in 0..8 {
            admin.sql("UPDATE changing SET v = v + 1").await;
            sleep_ms(&node, 10_000).await;
        }
        assert_eq!(column(&admin.sql("SHOW SCHEDULES").await[0], 4), "10");
        assert!((78..=83).contains(&(node.metrics().last_backup.get() - first_backup)));
        admin.script("DROP SCHEDULE s\nDROP SCHEDULE s => 42704\nDROP SCHEDULE IF EXISTS s").await;
        sleep_ms(&node, 20_000).await;
        // The backup of another scope, one before the retention period, and three within it.
        let backups = admin.sql("SHOW BACKUPS IN 'b'").await;
        assert_eq!((backups.len(), column(&backups[0], 1)), (5, "template1"));
        // Their contents, four versions of one table, one of the other, and the foreign object.
        assert_eq!(storage.names("b/data/").len(), 5 + 4 + 1 + 1);
        let oldest = column(&backups[1], 0);
        admin
            .sql(&format!(
                "RESTORE DATABASE postgres FROM 'b' AS OF SYSTEM TIME '{oldest}' WITH (new_name = 'r')"
            ))
            .await;
        connect(&node, "postgres", "r").script("SELECT * FROM fixed, changing => 7|5").await;
    });
}

#[test]
fn only_administrators_use_jobs() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin
            .script(
                "CREATE ROLE plain LOGIN CREATEDB CREATEROLE; CREATE ROLE monitor LOGIN IN ROLE pg_monitor
             CREATE DATABASE own OWNER plain
             BACKUP INTO 'b'
             CREATE SCHEDULE c EVERY '1h' FOR BACKUP INTO 'b' WITH (continuous) => 22023
             BACKUP INTO 'b' WITH (new_name = 'x') => 42601
             BACKUP INTO 'b' WITH (full, full) => 42601
             BACKUP DATABASE absent INTO 'b' => 3D000
             SELECT; BACKUP INTO 'b' => 25001
             DO $$BEGIN EXECUTE 'BACKUP INTO ''b'''; END$$ => 25001
             PAUSE JOB 1 => 55000
             CANCEL JOB 9 => 42704
             SHOW BACKUPS IN 'absent' =>
             RESTORE FROM 'absent' => 58P01
             SET jobs.limit_of = 3; SHOW jobs.limit_of => 3",
            )
            .await;
        for user in ["plain", "monitor"] {
            let mut client = connect(&node, user, "own");
            client
                .script(
                    "BACKUP DATABASE own INTO 'b' => 42501
                 RESTORE DATABASE own FROM 'b' WITH (new_name = 'x') => 42501
                 SHOW BACKUPS IN 'b' => 42501
                 PAUSE JOB 1 => 42501
                 RESUME JOB 1 => 42501
                 CANCEL JOB 1 => 42501
                 CREATE SCHEDULE s EVERY '1h' FOR BACKUP INTO 'b' => 42501
                 DROP SCHEDULE s => 42501",
                )
                .await;
            for sql in ["SHOW JOBS", "SHOW SCHEDULES"] {
                assert_eq!(client.run(sql).await.is_ok(), user == "monitor");
            }
        }
    });
}

#[test]
#[ignore = "long"]
fn secrets_stay_out_of_views_errors_and_objects() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, storage| {
        const TARGET: &str = "'b?key=hunter1' WITH (passphrase = 'hunter2')";
        admin.sql("CREATE EXTENSION pg_stat_statements; CREATE TABLE visible AS SELECT 'visible' AS v").await;
        let mut observer = connect(&node, "postgres", "postgres");
        for sql in [
            format!("BACKUP INTO {TARGET}"),
            format!("CREATE SCHEDULE s EVERY '1h' FOR BACKUP INTO {TARGET}"),
            format!("SELECT 1; SHOW BACKUPS IN {TARGET}"),
            format!("BACKUP {TARGET}"),
            format!("DO $$BEGIN BACKUP INTO {TARGET}; END$$"),
            format!("DO $$BEGIN RESTORE {TARGET}; END$$"),
            format!("DO $$BEGIN RESTORE FROM {TARGET}; END$$"),
            format!("DO $$BEGIN EXECUTE $q$BACKUP {TARGET}$q$; END$$"),
            "BACKUP INTO 'b' WITH (passphrase = hunter2)".into(),
            "BACKUP INTO 'b' WITH (passphrase = 'hunter2".into(),
            "CREATE ROLE r PASSWORD 'hunter3'".into(),
        ] {
            let mut seen = format!("{:?}", admin.run(&sql).await);
            let views = "SELECT query FROM pg_stat_activity; SELECT query FROM pg_stat_statements; SHOW JOBS; SHOW SCHEDULES";
            seen += &observer.sql(views).await.concat();
            assert!(seen.contains("BACKUP INTO ***") && !seen.contains("hunter"), "{seen}");
        }
        assert!(
            !storage
                .state()
                .objects
                .values()
                .any(|object| String::from_utf8_lossy(object).contains("visible"))
        );
        admin
            .script(
                "DROP TABLE visible
             RESTORE TABLE visible FROM 'b' => 28P01
             RESTORE TABLE visible FROM 'b' WITH (passphrase = 'wrong') => 28P01
             BACKUP INTO 'b' => 28P01
             TABLE visible => 42P01
             RESTORE TABLE visible FROM 'b' WITH (passphrase = 'hunter2')
             TABLE visible => visible
             BACKUP INTO 'plain'
             BACKUP INTO 'plain' WITH (passphrase = 'hunter2') => 28P01",
            )
            .await;
    });
}

#[test]
fn redaction_handles_invalid_statements() {
    for (sql, expected) in [
        (
            "backup DATABASE \"D\" INTO $$u$$ WITH (x = 'y'); SELECT 'a'",
            "backup DATABASE \"D\" INTO ***; SELECT ***",
        ),
        ("/* c */ RESTORE TABLE s.t FROM \"u\"", "*** RESTORE TABLE s.t FROM ***"),
        ("SHOW BACKUPS 'u", "SHOW BACKUPS ***"),
        (
            "BAKUP INTO 's3://b?AWS_SECRET_ACCESS_KEY=k' WITH (passphrase = 'p')",
            "BAKUP INTO *** WITH (passphrase = ***)",
        ),
        ("DO $$BEGIN BACKUP INTO 'u' WITH (passphrase = 'p'); END$$", "DO ***"),
        ("DO $$BEGIN ALTER ROLE r PASSWORD 'p'; END$$", "DO ***"),
        ("ALTER ROLE r PASSWORD E'p' LOGIN", "ALTER ROLE r PASSWORD *** LOGIN"),
        (
            "SELECT backup, 'é=' FROM t WHERE \"passphrase\" = $1",
            "SELECT backup, *** FROM t WHERE \"passphrase\" = $1",
        ),
        ("ALTER ROLE r LOGIN -- was p", "ALTER ROLE r LOGIN ***"),
        ("SELECT 'a' /* b */", "SELECT 'a' /* b */"),
    ] {
        assert_eq!(redact::statement(sql), expected);
    }
}

#[test]
fn the_rate_of_a_job_can_be_limited() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.sql("CREATE TABLE t AS SELECT repeat('x', 1000) FROM generate_series(1, 100)").await;
        admin.sql("ALTER SYSTEM SET max_backup_rate = '10kB'").await;
        let seconds = || node.db().store().env().clock.monotonic_nanos() / 1_000_000_000;
        for sql in ["BACKUP INTO 'b'", "RESTORE TABLE t FROM 'b' WITH (new_name = 'u')"] {
            let start = seconds();
            admin.sql(sql).await;
            assert!((9..=12).contains(&(seconds() - start)), "{sql}");
        }
    });
}
