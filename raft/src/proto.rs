//! The protobuf types that `build.rs` generates from the files in `proto/`.

include!(concat!(env!("OUT_DIR"), "/cairn.raft.rs"));
