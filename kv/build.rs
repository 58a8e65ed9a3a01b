//! Generates the crate's protobuf types.

#[path = "proto/codegen.rs"]
mod codegen;

fn main() {
    codegen::generate("kv", prost_build::Config::new().bytes(["."]));
}
