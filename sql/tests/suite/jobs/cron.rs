//! Scheduled jobs of `pg_cron`.

use cairn_txn::{DbConfig, TestingKnobs};

use super::faults::{open_node, seeds};
use super::storage::MemoryStorage;
use super::{column, connect, sleep_ms, with_cluster};
use crate::cluster::{Cluster, NODES};
use crate::nodes::config;
use crate::world::SeededRng;

const SETUP: &str = "CREATE EXTENSION pg_cron; CREATE TABLE log (who name); GRANT ALL ON log TO PUBLIC
    CREATE ROLE app LOGIN; CREATE ROLE eve LOGIN BYPASSRLS; GRANT USAGE ON SCHEMA cron TO app, eve";

#[test]
fn schedules_give_the_next_time() {
    with_cluster(1, &MemoryStorage::default(), async |_, mut admin, _| {
        // The search starts on Monday, 2024-01-01, at noon.
        for (schedule, expected) in [
            ("* * * * *", "2024-01-01 12:01:00+00"),
            ("0 12 * * 1", "2024-01-08 12:00:00+00"),
            ("10-40/15,3 1 * * 7", "2024-01-07 01:03:00+00"),
            ("0 0 20 * FRI", "2024-01-05 00:00:00+00"),
            ("0 0 */2 * tue", "2024-01-09 00:00:00+00"),
            ("0 0 $ feb *", "2024-02-29 00:00:00+00"),
            ("0 22-9 * * SAT-SUN", "2024-01-06 00:00:00+00"),
            ("@monthly", "2024-02-01 00:00:00+00"),
            ("59 seconds", "2024-01-01 12:00:59+00"),
            ("0 0 30 2 *", "NULL"),
            ("60 seconds", "22023"),
            ("* * * * * *", "22023"),
            ("0 0 * * MON#2", "22023"),
            ("*/0 * * * *", "22023"),
            ("@reboot", "0A000"),
        ] {
            admin
                .script(&format!(
                    "SELECT cairn_cron_next_run('{schedule}', '2024-01-01 12:00Z') => {expected}"
                ))
                .await;
        }
    });
}

#[test]
fn a_job_has_only_the_privileges_of_its_role() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.script(SETUP).await;
        admin
            .script(
                "GRANT CREATE ON SCHEMA public TO eve; SET ROLE app
             SELECT cron.schedule('a', '9 seconds', 'RESET ROLE; INSERT INTO log VALUES (current_user)') => 1
             SELECT cron.schedule('9 seconds', 'SELECT trap()') => 2
             SELECT cron.schedule('9 seconds', 'ALTER ROLE app PASSWORD $$x$$') => 3
             SELECT cron.schedule('never', 'SELECT 1') => 22023
             UPDATE cron.job SET database = 'template1' => 42501
             DO 'BEGIN LOCK cron.job_run_details IN SHARE MODE; END' => 42501
             INSERT INTO cron.job (schedule, command) SELECT '@daily', '' FROM generate_series(1, 998) => 54000
             SET ROLE eve; CREATE FUNCTION trap() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'
             UPDATE cron.job SET command = 'SELECT 1' => 42501
             SELECT cron.unschedule(1) => 42501
             INSERT INTO cron.job (schedule, command, username) VALUES ('@daily', '', 'postgres') => 42501
             RESET ROLE",
            )
            .await;
        sleep_ms(&node, 12_000).await;
        let jobs = admin.sql("SHOW JOBS").await;
        assert!(!jobs.concat().contains("trap"));
        for (id, state) in [(1, "succeeded"), (2, "failed"), (3, "failed")] {
            let runs =
                jobs.iter().filter(|job| job.contains(&format!("|run cron job {id} of database postgres|")));
            assert_eq!(Vec::from_iter(runs.map(|job| (column(job, 1), column(job, 2)))), [("cron", state)]);
        }
        admin
            .script(
                "TABLE log => app
             SELECT status, return_message ~ 'a job cannot' FROM cron.job_run_details ORDER BY jobid \
                 => succeeded|f,failed|t,failed|t
             ALTER ROLE app RENAME TO old; CREATE ROLE app LOGIN SUPERUSER",
            )
            .await;
        sleep_ms(&node, 9_000).await;
        admin
            .script("SELECT count(*) FROM cron.job_run_details WHERE return_message ~ 'not the role' => 3")
            .await;
    });
}

#[test]
fn a_job_keeps_its_login_role() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.script(SETUP).await;
        let attack = "GRANT CREATE ON SCHEMA public TO eve; SET ROLE eve
            CREATE PROCEDURE trap() LANGUAGE plpgsql AS 'BEGIN SET ROLE NONE; INSERT INTO log VALUES (user); END'
            RESET ROLE; ALTER DATABASE postgres SET role = eve
            SELECT cron.schedule('3 seconds', 'CALL trap()'), cron.schedule('3 seconds', 'SET ROLE eve; CALL trap()')";
        admin.script(attack).await;
        sleep_ms(&node, 5_000).await;
        let outcome = "TABLE log =>
            SELECT count(DISTINCT jobid) FROM cron.job_run_details WHERE return_message ~ 'a job cannot' => 2";
        admin.script(outcome).await;
    });
}

#[test]
fn runs_record_their_outcomes_and_do_not_overlap() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.script(SETUP).await;
        admin
            .script(
                "SELECT cron.schedule('slow', '1 second', 'SELECT pg_sleep(1000)')
             SELECT cron.schedule('20 seconds', c) FROM unnest(ARRAY['VACUUM log', 'TABLE log', \
                 'INSERT INTO log VALUES (1); SELECT 1 / 0', 'BEGIN; INSERT INTO log VALUES (2)', \
                 'SET statement_timeout = 10; SELECT pg_sleep(1000)']) c
             SELECT cron.schedule('off', '@daily', ''), cron.schedule('off', '9 seconds', '') => 7|7
             SELECT cron.alter_job(7, active := false)
             BEGIN; SELECT cron.schedule('1 second', 'SELECT 1'); ROLLBACK",
            )
            .await;
        sleep_ms(&node, 25_000).await;
        admin.script("SELECT cron.unschedule('slow') => t").await;
        sleep_ms(&node, 4_000).await;
        assert_eq!(
            admin.sql("SELECT status, return_message FROM cron.job_run_details ORDER BY jobid").await,
            [
                "failed|ERROR:  job canceled",
                "succeeded|VACUUM",
                "succeeded|0 rows",
                "failed|ERROR:  division by zero",
                "failed|ERROR:  the command left a transaction open, which was rolled back",
                "failed|ERROR:  canceling statement due to statement timeout",
            ]
        );
        admin.script("TABLE log =>\nDROP EXTENSION pg_cron\nDROP SCHEMA cron => 3F000").await;
    });
}

#[test]
fn copies_of_a_schedule_are_paused() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.script(SETUP).await;
        admin.script("SELECT cron.schedule_in_database('a', '30 seconds', 'INSERT INTO log VALUES (user)', 'postgres', 'app')
             BACKUP INTO 'b'
             RESTORE DATABASE postgres FROM 'b' WITH (new_name = 'restored')
             CREATE DATABASE copied TEMPLATE restored
             DROP EXTENSION pg_cron; SET check_function_bodies = off; CREATE EXTENSION pg_cron
             SELECT cron.schedule('1 second', 'INSERT INTO log VALUES (user)')").await;
        sleep_ms(&node, 100_000).await;
        admin.script("TABLE log =>").await;
        connect(&node, "postgres", "copied").script("ALTER TABLE cron.job RESET (cron_paused)").await;
        admin.script("CREATE DATABASE third TEMPLATE copied").await;
        sleep_ms(&node, 5_000).await;
        admin.script("TABLE log => app").await;
    });
}

#[test]
#[ignore = "long"]
fn no_run_starts_twice_when_nodes_fail() {
    seeds(2).for_each(|seed| run_with_failures(seed, TestingKnobs::default()));
}

#[test]
#[ignore = "long"]
#[should_panic(expected = "a run started twice")]
fn a_repeated_run_is_detected() {
    run_with_failures(0, TestingKnobs { repeat_cron_run: true, ..TestingKnobs::default() });
}

/// Crashes or isolates the scheduler's node while a command runs, and at a random time.
fn run_with_failures(seed: u64, faults: TestingKnobs) {
    println!("seed {seed}");
    let (cluster, rng) = (Cluster::new(seed, DbConfig { faults, ..config() }), SeededRng::new(seed));
    cluster.run(async {
        let (storage, mut nodes) = (MemoryStorage::default(), Vec::new());
        cluster.start_all().await;
        for node in 0..NODES {
            nodes.push(open_node(&cluster, node, &storage).await);
        }
        // The command commits the time for which it was due before it sleeps.
        let setup = "CREATE EXTENSION pg_cron; CREATE TABLE starts (due timestamptz)
            SELECT cron.schedule('3 seconds', \
                'BEGIN; INSERT INTO starts SELECT last_run FROM cron.job_timer; COMMIT; SELECT pg_sleep(2)')";
        connect(&nodes[0], "postgres", "postgres").script(setup).await;
        for round in 0..3 {
            let victim = cluster.wait_for_leader(10_000).await;
            let mut client = connect(&nodes[(victim + 1) % NODES], "postgres", "postgres");
            let before = client.sql("TABLE starts").await.len();
            let deadline = cluster.now_ms() + 10_000;
            while client.sql("TABLE starts").await.len() == before {
                assert!(cluster.now_ms() < deadline, "no run starts");
                cluster.sleep_ms(300).await;
            }
            cluster.sleep_ms(if round == 2 { rng.below(4000) } else { 0 }).await;
            if round == 1 { cluster.isolate(victim); } else { cluster.crash(victim); }
            cluster.sleep_ms(20_000).await;
            let twice = client.sql("SELECT due FROM starts GROUP BY due HAVING count(*) > 1").await;
            assert!(twice.is_empty(), "a run started twice: {twice:?}");
            client.script("SELECT max(start_time) > now() - interval '6s', count(*) FILTER (WHERE status = 'running') <= 1, \
                     bool_or(return_message ~ 'interrupted') FROM cron.job_run_details => t|t|t").await;
            cluster.network.heal();
            if round != 1 {
                cluster.start(victim).await;
                nodes[victim] = open_node(&cluster, victim, &storage).await;
            }
            cluster.sleep_ms(2000).await;
        }
    });
}
