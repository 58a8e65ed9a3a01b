//! Generates the crate's protobuf types.

#[path = "../../kv/proto/codegen.rs"]
mod codegen;

fn main() {
    codegen::generate("sql/catalog", &mut prost_build::Config::new());
}
