//! Generates the crate's protobuf types.

#[path = "../kv/proto/codegen.rs"]
mod codegen;

fn main() {
    codegen::generate(
        "sql",
        prost_build::Config::new().bytes(["."]).boxed(".cairn.session.OutputItem.notice"),
    );
}
