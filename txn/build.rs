//! Generates the crate's protobuf types.

#[path = "../kv/proto/codegen.rs"]
mod codegen;

fn main() {
    let mut config = prost_build::Config::new();
    config
        .bytes(["."])
        .btree_map(["."])
        .boxed(".cairn.txn.Failure.cause")
        .boxed(".cairn.txn.PrepareRequest.vote")
        .boxed(".cairn.txn.Request.body.execute")
        .boxed(".cairn.txn.Response.body.executed")
        .message_attribute(".cairn.txn.GatewayId", "#[derive(PartialOrd, Ord)]")
        .message_attribute(".cairn.txn.TxnKey", "#[derive(PartialOrd, Ord)]")
        .extern_path(".cairn.kv.BulkLoad", "::cairn_kv::effects::BulkLoad")
        .extern_path(".cairn.kv.ProvisionalValue", "::cairn_kv::mvcc::ProvisionalValue")
        .extern_path(".cairn.kv.VersionWrite", "::cairn_kv::effects::VersionWrite")
        .extern_path(".cairn.raft.RangeDescriptor", "::cairn_raft::command::RangeDescriptor");
    codegen::generate("txn", &mut config);
}
