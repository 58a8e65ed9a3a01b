//! Transactions that exceed an internal limit. Each test runs with and without its safeguard.

use std::sync::Arc;

use cairn_jepsen::sim::scale::cluster::{ScaleCluster, Topology};
use cairn_kv::probe::{self, Event, Probe};
use cairn_kv::sim::Link;
use cairn_raft::store::FIRST_SHARD;
use futures_util::future::join;

/// Lowers limits, whose names are separated by spaces, and optionally disables one safeguard.
struct LowLimit {
    limit: (&'static str, u64),
    disabled: Option<&'static str>,
}

impl Probe for LowLimit {
    fn observe(&self, _: Event<'_>) {}

    fn limit(&self, name: &'static str) -> Option<u64> {
        self.limit.0.split(' ').any(|lowered| lowered == name).then_some(self.limit.1)
    }

    fn is_disabled(&self, name: &'static str, _: bool) -> bool {
        self.disabled == Some(name)
    }

    fn should_fail(&self, _: &'static str) -> bool {
        false
    }
}

#[test]
fn merged_reads_may_enclose_another_shard() {
    ScaleCluster::run(1, Topology { rebalances_leases: false, ..Topology::local(3) }, async |cluster| {
        cluster.create_tables(1, 1).await;
        cluster.sql(0, "ALTER TABLE t SPLIT AT VALUES (20)").await;
        cluster.sql(0, "ALTER TABLE t SPLIT AT VALUES (10) WITH NEW SHARD").await;
        cluster.sleep(500).await;
        for (disabled, has_conflict) in [(None, false), (None, true), (Some("enclosed_ranges"), false)] {
            probe::install(Some(Arc::new(LowLimit { limit: ("MAX_SPANS", 2), disabled })));
            let mut session = cluster.connect(1);
            session
                .query("BEGIN ISOLATION LEVEL SERIALIZABLE; SET LOCAL enable_seqscan = off")
                .await
                .unwrap();
            for start in [2, 30, 40] {
                let sql = format!("SELECT n FROM t WHERE id > {start} AND id < {}", start + 5);
                session.query(&sql).await.unwrap();
            }
            if has_conflict {
                cluster.sql(0, "INSERT INTO t SELECT 42, n FROM t WHERE id = 0").await;
            }
            let commit = session.query("UPDATE t SET n = n + 1 WHERE id = 0; COMMIT").await;
            assert_eq!(commit.is_ok(), disabled.is_none() && !has_conflict, "{disabled:?}, {commit:?}");
            session.query("ROLLBACK").await.unwrap();
        }
    });
}

#[test]
fn next_advisory_lock_holder_misses_no_commit_of_the_former_one() {
    const LOCK: &str = "BEGIN; SELECT pg_advisory_xact_lock(1)";
    const READ: &str = "SELECT n FROM t WHERE id = 8";
    for has_fence in [true, false] {
        ScaleCluster::run(1, Topology { rebalances_leases: false, ..Topology::local(3) }, async |cluster| {
            // A lease transfer loses the transactions of the former leaseholder's node.
            let disabled = (!has_fence).then_some("advisory_fence");
            probe::install(Some(Arc::new(LowLimit { limit: ("MAX_HANDOVER_BYTES", 0), disabled })));
            cluster.create_tables(2, 1).await;
            cluster.sleep(500).await;
            let shard_id = cluster.shard_ids().pop_last().unwrap();
            for _ in 0..3 {
                cluster.transfer_lease(shard_id, 1);
                cluster.sleep(50).await;
            }
            // With a cached plan, the update needs only the row's shard.
            cluster.sql(0, "UPDATE t SET n = 0 WHERE id = 8").await;
            let (mut former, mut next) = (cluster.connect(0), cluster.connect(2));
            // The locks of an idle session would survive.
            former.postpone_idleness();
            former.query(LOCK).await.unwrap();
            former.query("UPDATE t SET n = 1 WHERE id = 8").await.unwrap();

            assert_eq!([FIRST_SHARD, shard_id].map(|id| cluster.leaseholder(id)), [Some(0), Some(1)]);
            let slow = Link { delay_nanos: (100_000_000, 100_000_000), ..Link::default() };
            cluster.network.set_link(cluster.id(0), cluster.id(1), slow);
            let read_under_lock = async {
                cluster.sleep(5).await;
                cluster.transfer_leadership(FIRST_SHARD, 2, || {});
                next.query(LOCK).await.unwrap();
                next.query_text(READ).await.unwrap().0
            };
            let (commit, seen) = join(former.query("COMMIT"), read_under_lock).await;
            assert_eq!(seen == cluster.sql(2, READ).await, has_fence, "{commit:?}, {seen:?}");
        });
    }
}

/// The commit takes no lock on the fence, and reaches only the next leaseholder.
#[test]
#[ignore = "long"]
fn a_deferred_fence_holds_off_the_next_advisory_lock_holder() {
    const READ: &str = "SELECT n FROM t WHERE id = 0";
    let misses_commit = |seed: u64, disabled: Option<&'static str>| {
        ScaleCluster::run(
            seed,
            Topology { rebalances_leases: false, ..Topology::local(3) },
            async |cluster| {
                // The transaction survives a lease change, but its 100 advisory locks do not.
                let limit = ("MAX_HANDOVER_BYTES MAX_LOCK_BYTES", 500);
                probe::install(Some(Arc::new(LowLimit { limit, disabled })));
                cluster.create_tables(1, 1).await;
                cluster.sleep(500).await;
                let (mut former, mut next) = (cluster.connect(2), cluster.connect(1));
                former.query("BEGIN; SELECT pg_advisory_xact_lock(generate_series(1, 100))").await.unwrap();
                former.query("UPDATE t SET n = 1 WHERE id = 0").await.unwrap();
                for (to, delay_nanos) in [(0, (100_000_000, 100_000_000)), (1, (1_000_000, 60_000_000))] {
                    cluster.network.set_link(
                        cluster.id(2),
                        cluster.id(to),
                        Link { delay_nanos, ..Link::default() },
                    );
                }
                let read_under_lock = async {
                    cluster.sleep(5).await;
                    cluster.transfer_leadership(FIRST_SHARD, 1, || {});
                    next.query("BEGIN; SELECT pg_advisory_xact_lock(100)").await.unwrap();
                    next.query_text(READ).await.unwrap().0
                };
                let (_, seen) = join(former.query("COMMIT"), read_under_lock).await;
                seen != cluster.sql(1, READ).await
            },
        )
    };
    // The seed decides whether the commit arrives later than the gateway's report.
    let seed = (1..20).find(|seed| misses_commit(*seed, Some("unreported_fence")));
    assert!(!misses_commit(seed.expect("the injected bug has an effect"), None));
}

#[test]
fn a_commit_under_an_advisory_lock_survives_a_move() {
    for splits in [false, true] {
        ScaleCluster::run(1, Topology { rebalances_leases: false, ..Topology::local(3) }, async |cluster| {
            // All reported transactions are in the second page.
            probe::install(Some(Arc::new(LowLimit { limit: ("FIRST_PAGE_BYTES", 0), disabled: None })));
            cluster.create_tables(1, 1).await;
            cluster.sleep(500).await;
            let mut session = cluster.connect(2);
            session
                .query("BEGIN; SELECT pg_advisory_xact_lock(1); INSERT INTO t VALUES (42, 7)")
                .await
                .unwrap();
            let slow = Link { delay_nanos: (20_000_000, 20_000_000), ..Link::default() };
            cluster.network.set_link(cluster.id(2), cluster.id(0), slow);
            let change = async {
                if splits {
                    cluster.sql(0, "ALTER TABLE t SPLIT AT VALUES (40) WITH NEW SHARD").await;
                } else {
                    cluster.transfer_lease(FIRST_SHARD, 1);
                }
            };
            join(session.query("COMMIT"), change).await.0.unwrap();
            assert_eq!(cluster.sql(1, "SELECT n FROM t WHERE id = 42").await.len(), 1);
        });
    }
}

/// The transaction would see the trigger, but not the update that was committed before it.
#[test]
fn serializable_writer_cannot_use_a_trigger_from_after_its_snapshot() {
    for disabled in [None, Some("writer_follows_triggers")] {
        ScaleCluster::run(1, Topology { rebalances_leases: false, ..Topology::local(3) }, async |cluster| {
            cluster.create_tables(1, 1).await;
            probe::install(Some(Arc::new(LowLimit { limit: ("", 0), disabled })));
            cluster
                .sql(0, "CREATE FUNCTION omit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'")
                .await;
            let mut session = cluster.connect(0);
            session.query("BEGIN ISOLATION LEVEL SERIALIZABLE").await.unwrap();
            session.query("SELECT n FROM t WHERE id = 0").await.unwrap();
            cluster.sql(0, "UPDATE t SET n = 1 WHERE id = 0").await;
            cluster
                .sql(0, "CREATE TRIGGER omit BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION omit()")
                .await;
            let outcome = session.query("INSERT INTO t (id) VALUES (0); COMMIT").await;
            assert_eq!(outcome.is_ok(), disabled.is_some(), "{outcome:?}");
        });
    }
}
