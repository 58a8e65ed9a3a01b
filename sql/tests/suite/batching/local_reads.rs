//! Reads that cannot be batched move to the gateway's replicas.

use bytes::Bytes;
use cairn_sql_catalog::rowenc::{key, large_object};
use cairn_txn::DbConfig;

use super::{LEVELS, Nodes, start};
use crate::cluster::{Cluster, NODES};
use crate::nodes::{Client, config};

/// Each of 300 owners has 2 payments of 1.
const SCHEMA: &str = "
    CREATE TABLE payment (id int PRIMARY KEY, owner int, amount int);
    CREATE INDEX ON payment (owner);
    CREATE TABLE report (id int PRIMARY KEY);
    INSERT INTO payment SELECT g, g / 2, 1 FROM generate_series(0, 599) g;
    CREATE FUNCTION spent(int) RETURNS bigint STABLE LANGUAGE plpgsql SET enable_seqscan = off AS $$BEGIN
        IF $1 = 200 THEN PERFORM pg_sleep(0.1); END IF;
        RETURN (SELECT sum(amount) FROM payment WHERE owner = $1); END$$";

const TOTAL: &str = "SELECT sum(spent(g)) FROM generate_series(0, 299) g";

fn with_cluster(test: impl AsyncFnOnce(&Cluster, &Nodes, &mut Client, &mut Client)) {
    let user_data_start = Some(Bytes::copy_from_slice(&key::index_prefix(large_object::storage_index_id(0))));
    let cluster = Cluster::new(0, DbConfig { user_data_start, ..config() });
    cluster.run(async {
        let nodes = start(&cluster, SCHEMA, &[]).await;
        // A replica serves reads only once it has a closed timestamp.
        cluster.sleep_ms(6_000).await;
        let (mut reader, mut writer) = (Client::new(&nodes.gateway, 2), Client::new(&nodes.leaseholder, 3));
        test(&cluster, &nodes, &mut reader, &mut writer).await;
    });
}

#[test]
fn a_function_with_a_query_needs_no_requests_per_row() {
    with_cluster(async |cluster, nodes, reader, _| {
        let sent = || (0..NODES).map(|to| cluster.frames(nodes.gateway_index, to)).sum::<u64>();
        for level in LEVELS {
            reader.sql(&format!("SET default_transaction_isolation = '{level}'")).await;
            let before = sent();
            assert_eq!(reader.sql(TOTAL).await, ["600"]);
            // An index scan and a fetch for each row would be 600 requests.
            assert!(sent() - before < 100, "{level}: {} requests", sent() - before);
        }
    });
}

#[test]
fn local_reads_see_exactly_the_snapshot() {
    const RAISE: &str = "UPDATE payment SET amount = amount + 1";
    with_cluster(async |cluster, nodes, reader, writer| {
        for round in 1..=5 {
            writer.sql(RAISE).await;
            let before = nodes.gateway.db().follower_reads();
            let raise_meanwhile = async {
                cluster.sleep_ms(50).await;
                writer.sql(RAISE).await
            };
            let (total, _) = futures_util::join!(reader.sql(TOTAL), raise_meanwhile);
            assert_eq!(total, [(1_200 * round).to_string()]);
            assert!(nodes.gateway.db().follower_reads() > before + 100);
        }
        let own_writes =
            "BEGIN; DELETE FROM payment WHERE id = 599; INSERT INTO payment VALUES (600, 298, 7)";
        reader.sql(own_writes).await;
        assert_eq!(reader.sql(TOTAL).await, [(599 * 11 + 7).to_string()]);
    });
}

#[test]
fn serializable_validates_only_the_rows_that_were_read_locally() {
    with_cluster(async |_, _, reader, writer| {
        writer.sql("INSERT INTO payment VALUES (1000, 1000, 1)").await;
        for (report, payment, is_conflict) in [(1, 1000, false), (2, 599, true)] {
            reader.sql(&format!("BEGIN ISOLATION LEVEL SERIALIZABLE; {TOTAL}")).await;
            let update = format!("UPDATE payment SET amount = 2 WHERE id = {payment}");
            writer.sql(&format!("BEGIN ISOLATION LEVEL SERIALIZABLE; TABLE report; {update}; COMMIT")).await;
            let outcome = reader.run(&format!("INSERT INTO report VALUES ({report}); COMMIT")).await;
            let state = outcome.err().map(|error| error.state().as_str().to_owned());
            assert_eq!(state.as_deref(), is_conflict.then_some("40001"));
        }
    });
}
