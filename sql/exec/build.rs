//! Generates the crate's protobuf types.

#[path = "../../kv/proto/codegen.rs"]
mod codegen;

fn main() {
    let mut config = prost_build::Config::new();
    config.extern_path(".cairn.catalog.StoredStats", "::cairn_sql_catalog::codec::StoredStats");
    codegen::generate("sql/exec", &mut config);
}
