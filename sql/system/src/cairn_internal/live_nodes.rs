//! `cairn_internal.live_nodes`: the nodes to which clients can connect, as this node sees them.

use cairn_sql_catalog::system::NodeEntry;
use cairn_sql_catalog::system::inspect::SCHEMA;

use crate::cell::*;
use crate::{CatalogSource, Row};

views! { SCHEMA {
    VIEW "live_nodes" 13955 rows { "node_id" Int8, "host" Text, "port" Int4, "locality" Text, "cluster_id" Text }
} }

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |node: NodeEntry| {
        let (host, port) = node.sql_address.rsplit_once(':')?;
        let (host, port) = (text(host.trim_matches(['[', ']'])), int4(port.parse().ok()?));
        Some(vec![Datum::Int8(node.id as i64), host, port, text(&node.locality), text(&node.cluster_id)])
    };
    source.live_nodes().into_iter().filter_map(row).collect()
}
