//! The model accepts a correct history, and names the rule that each incorrect one violates.

use bytes::Bytes;
use cairn_jepsen::sim::cluster::model::Model;
use cairn_kv::Timestamp;
use cairn_kv::effects::{Effects, VersionWrite};
use cairn_kv::probe::{Event, Freshness, ObservedRead, TxnEvent};
use cairn_txn::LockStrength;

/// Checks steps on one key. Each has a transaction, an action, a timestamp and a value.
fn check(history: &str) -> Result<(), String> {
    let (mut model, key) = (Model::default(), Bytes::from_static(b"key"));
    for (index, step) in (1..).zip(history.split("; ")) {
        let words: Vec<&str> = step.split(' ').collect();
        let ts = Timestamp(words.get(2).map_or(0, |ts| ts.parse().unwrap()));
        let value = words.get(3).map(|value| Bytes::copy_from_slice(value.as_bytes()));
        let read_set = Vec::from_iter(value.clone().map(|end| (Bytes::from_static(b"a"), end)));
        let event = match words[1] {
            "collides" => TxnEvent::Duplicate(&key),
            "validates" => TxnEvent::Validate(&read_set),
            "begins" => TxnEvent::Begin,
            "reads" => {
                let read = ObservedRead::point(&key, ts, value.as_deref());
                TxnEvent::Read(ObservedRead { freshness: Freshness::Keys, ..read }, 1)
            }
            "locks" => TxnEvent::LockedRead { key: &key, value: value.as_ref(), seq: 1, snapshot: ts },
            "discards" => TxnEvent::DiscardLockedRead(&key),
            "writes" => TxnEvent::Write { key: &key, value: value.as_ref(), seq: 1, is_certain: true },
            "holds" => TxnEvent::HoldsLock {
                key: &key,
                strength: LockStrength::RowExclusive.to_wire(),
                shard: 1,
                session: 7,
            },
            "keeps" | "loses" => {
                let locks = Vec::from_iter((words[1] == "keeps").then(|| (7, key.clone())));
                model.observe(Event::LeaseBegins { shard: 1, start: ts, locks });
                continue;
            }
            "commits" => TxnEvent::Commit { ts, is_read_only: false, is_serializable: true },
            _ => {
                let write = VersionWrite {
                    key: key.clone(),
                    ts: ts.0,
                    value: value.clone(),
                    ..VersionWrite::default()
                };
                let effects = Effects { writes: vec![write], ..Effects::default() };
                model.observe(Event::Applied { shard: 1, index, effects: &effects });
                continue;
            }
        };
        model.observe(Event::Txn(1, words[0].parse().unwrap(), event));
    }
    model.check_transactions(true);
    model.verdict()
}

#[test]
fn model_rejects_each_anomaly() {
    // Transaction 2 is concurrent with the first commit, and transaction 3 follows it.
    let start = "1 begins; 2 begins; 1 writes 0 a; 1 stores 10 a; 1 commits 10; 3 begins";
    assert_eq!(
        check(&format!("{start}; 2 reads 5; 3 reads 20 a; 3 writes 0 b; 3 stores 21 b; 3 commits 21")),
        Ok(())
    );
    for (rest, rule) in [
        ("3 reads 20", "a read returns the versions at its timestamp"),
        ("3 reads 20 a; 2 stores 15 b", "no version appears below a finished read"),
        ("3 reads 5", "a snapshot has the acknowledged commits"),
        ("3 writes 0 b; 3 reads 20 a", "a transaction reads its own writes"),
        ("3 writes 0 b; 3 commits 20", "an acknowledged write is stored"),
        ("2 reads 5; 2 commits 20", "serializable reads hold at the commit"),
        ("3 locks 11 a; 2 stores 15 b; 3 writes 0 c; 3 stores 20 c; 3 commits 20", "no update is lost"),
        ("2 stores 5 b", "a write is above the latest version"),
    ] {
        let violation = check(&format!("{start}; {rest}")).unwrap_err();
        assert!(violation.contains(rule), "{rest}: {violation}");
    }
}

#[test]
fn read_set_must_have_what_was_learned_without_a_lock() {
    let start = "1 begins; 1 stores 10 a";
    for (learns, is_needed) in [("reads 20 a", true), ("collides", true), ("locks 20 a", false)] {
        // The read set begins below the key, and ends at the last word.
        assert_eq!(check(&format!("{start}; 1 {learns}; 1 validates 0 z")), Ok(()));
        assert_eq!(check(&format!("{start}; 1 {learns}; 1 validates 0 key")).is_err(), is_needed, "{learns}");
    }
}

#[test]
fn locked_read_must_hold_unless_it_is_discarded() {
    for (before, after, is_valid) in [
        ("1 locks 11 a; 1 discards", "1 locks 16", true),
        ("1 locks 11 a", "1 locks 16", false),
        ("1 locks 11 a; 1 locks 12 a; 1 discards", "1 locks 16", false),
        ("1 collides; 1 locks 12 a; 1 discards", "1 locks 16", false),
        ("1 locks 11 a; 1 discards", "1 locks 16 a", false),
    ] {
        // Another transaction deletes the key in between.
        let history = format!("1 begins; 2 stores 10 a; {before}; 2 stores 15; {after}; 1 commits 20");
        assert_eq!(check(&history).is_ok(), is_valid, "{history}");
    }
}

#[test]
fn table_lock_must_survive_until_the_last_read() {
    for (lease, is_valid) in [("keeps 15", true), ("loses 25", true), ("loses 15", false)] {
        let history = format!("1 begins; 1 holds; 1 reads 10; 1 {lease}; 1 holds; 1 reads 20");
        assert_eq!(check(&history), Ok(()), "it has not committed");
        assert_eq!(check(&format!("{history}; 1 commits 20")).is_ok(), is_valid, "{lease}");
    }
}

#[test]
fn remote_transaction_must_not_begin_again() {
    let mut model = Model::default();
    for (has_ended, is_valid) in [(false, true), (true, true), (false, false), (true, false)] {
        model.observe(Event::RemoteTxn { name: [1; 4], has_ended });
        assert_eq!(model.verdict().is_ok(), is_valid);
    }
}
