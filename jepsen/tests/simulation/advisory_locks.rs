//! An advisory lock that is lost while its transaction commits.

use std::sync::Arc;

use cairn_jepsen::sim::scale::cluster::{ScaleCluster, Topology};
use cairn_kv::probe::{self, Event, Probe};
use cairn_kv::sim::Link;
use cairn_raft::store::FIRST_SHARD;
use futures_util::future::join;

/// Makes a lease transfer lose the transactions of the former leaseholder's node.
struct NoHandover {
    has_fence: bool,
}

impl Probe for NoHandover {
    fn observe(&self, _: Event<'_>) {}

    fn limit(&self, name: &'static str) -> Option<u64> {
        (name == "MAX_HANDOVER_BYTES").then_some(0)
    }

    fn is_disabled(&self, name: &'static str, _: bool) -> bool {
        name == "advisory_fence" && !self.has_fence
    }

    fn should_fail(&self, _: &'static str) -> bool {
        false
    }
}

#[test]
fn next_holder_misses_no_commit_of_the_former_one() {
    const LOCK: &str = "BEGIN; SELECT pg_advisory_xact_lock(1)";
    const READ: &str = "SELECT n FROM t WHERE id = 8";
    for has_fence in [true, false] {
        ScaleCluster::run(1, Topology { rebalances_leases: false, ..Topology::local(3) }, async |cluster| {
            probe::install(Some(Arc::new(NoHandover { has_fence })));
            cluster.create_tables(2, 1).await;
            cluster.transfer_lease(cluster.shard_ids().pop_last().unwrap(), 1);
            cluster.sleep(500).await;
            // With a cached plan, the update needs only the row's shard.
            cluster.sql(0, "UPDATE t SET n = 0 WHERE id = 8").await;
            let (mut former, mut next) = (cluster.connect(0), cluster.connect(2));
            former.query(LOCK).await.unwrap();
            former.query("UPDATE t SET n = 1 WHERE id = 8").await.unwrap();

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
