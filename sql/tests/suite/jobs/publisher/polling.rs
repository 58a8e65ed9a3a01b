//! When changes reach a consumer, and how far its slot is behind.

use cairn_sql::replication::pgoutput::{Frame, Lsn};

use super::CREATE_SLOT;
use super::consumer::{self, Consumer};
use crate::jobs::storage::MemoryStorage;
use crate::jobs::{sleep_ms, with_cluster};
use crate::sink::TextSink;

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t";

/// Returns a query that counts the messages of the slot `s` for a publication.
fn count(verb: &str, publication: &str) -> String {
    let options = format!("'proto_version', '1', 'publication_names', '{publication}'");
    format!("SELECT count(*) FROM pg_logical_slot_{verb}_binary_changes('s', NULL, NULL, {options})")
}

#[test]
fn a_commit_is_delivered_within_50_ms_even_after_a_pause() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.script(&format!("{TABLE}\n{CREATE_SLOT}")).await;
        let mut consumer = Consumer::start(&node, "p", Lsn(0)).await.unwrap();
        let now_ms = || node.db().store().env().clock.wall_micros() / 1000;
        for (id, pause_ms) in [0, 13, 70, 6000, 6100, 7000].into_iter().enumerate() {
            let end = now_ms() + pause_ms;
            while now_ms() < end {
                assert!(consumer.poll().await.unwrap().is_empty());
            }
            sleep_ms(&node, 7).await;
            admin.sql(&format!("INSERT INTO t VALUES ({id})")).await;
            let committed = now_ms();
            while consumer.poll().await.unwrap().is_empty() {}
            assert!(now_ms() - committed <= 50, "{} ms after {pause_ms} ms", now_ms() - committed);
        }
        admin.script(&format!("{} => 55006", count("peek", "p"))).await;
        consumer.client.0.close().await;
    });
}

#[test]
fn an_empty_peek_releases_history_unless_another_publication_has_changes() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.script(&format!("{TABLE}; CREATE PUBLICATION empty\n{CREATE_SLOT}")).await;
        let position = "SELECT confirmed_flush_lsn FROM pg_replication_slots";
        let (start, lag) = (admin.sql(position).await.remove(0), "SELECT lag_seconds::int / 10 * 10");
        let (lag, peek) = (format!("{lag} FROM cairn_internal.replication_slots"), count("peek", "empty"));
        sleep_ms(&node, 70_000).await;
        admin.script(&format!("{lag} => 70\n{peek} => 0\n{lag} => 0\n{position} => {start}")).await;
        admin.sql("INSERT INTO t VALUES (1)").await;
        sleep_ms(&node, 70_000).await;
        let get = count("get", "p");
        admin.script(&format!("{peek} => 0\n{lag} => 70\n{get} => 4\n{lag} => 0\n{get} => 0")).await;
    });
}

/// Meltano's tap receives no commits. It resumes at its last change, and confirms only that.
#[test]
fn a_change_position_of_an_earlier_stream_moves_a_wal2json_slot() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        let script = "SELECT pg_create_logical_replication_slot('s', 'wal2json')
            INSERT INTO t VALUES (1)
            INSERT INTO t VALUES (2)";
        admin.script(&format!("{TABLE}\n{script}")).await;
        let options = "'format-version', '2', 'include-transaction', 'false'";
        let changes = format!("FROM pg_logical_slot_peek_changes('s', NULL, NULL, {options})");
        let last: Lsn = admin.sql(&format!("SELECT max(lsn) {changes}")).await[0].parse().unwrap();
        let mut client = consumer::connect(&node, "postgres").unwrap();
        let start = format!("START_REPLICATION SLOT s LOGICAL {last} (\"format-version\" '2'");
        assert!(client.run(&format!("{start}, unknown)")).await.is_err());
        client.run(&format!("{start}, \"include-transaction\" 'False')")).await.unwrap();
        let mut status = Vec::new();
        Frame::StatusUpdate { written: last, flushed: last, applied: last, time: 0, reply_requested: false }
            .encode(&mut status);
        client.0.copy_data(&status).await.unwrap();
        let mut sink = TextSink::default();
        while !sink.copy_data.iter().any(|frame| frame.ends_with(b"\"value\":2}]}")) {
            client.0.stream_changes(&mut sink).await.unwrap();
        }
        client.0.close().await;
        admin.script(&format!("SELECT data::json #>> '{{columns,0,value}}' {changes} => 2")).await;
    });
}
