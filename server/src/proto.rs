//! The protobuf types and the gRPC service that `build.rs` generates from the files in `proto/`.

#![allow(clippy::all, reason = "generated")]

include!(concat!(env!("OUT_DIR"), "/cairn.v1.rs"));
