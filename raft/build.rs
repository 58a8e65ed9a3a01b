//! Generates the crate's protobuf types.

#[path = "../kv/proto/codegen.rs"]
mod codegen;

fn main() {
    codegen::generate("raft", prost_build::Config::new().bytes(["."]));
}
