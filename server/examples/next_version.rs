//! The `cairn` program with its cluster version raised by one, for the upgrade drill.
//!
//! It links the same libraries as `cairn`, so it adds no format and takes only a link to build.
//! Never run it on a store that you need: after finalization, no release can open that store.

#[path = "../src/main.rs"]
#[allow(dead_code, reason = "its `main` is replaced")]
mod program;

use cairn_txn::cluster_version::{BINARY_VERSIONS, VersionRange};

fn main() {
    program::run(VersionRange { min: BINARY_VERSIONS.max, max: BINARY_VERSIONS.max + 1 });
}
