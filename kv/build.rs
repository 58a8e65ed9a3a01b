//! Compiles Cairn's C++ RocksDB iterator against the RocksDB sources bundled in `librocksdb-sys`.

use std::env;
use std::path::PathBuf;

fn main() {
    const SOURCE: &str = "src/engine/rocks_iter.cc";
    println!("cargo:rerun-if-changed={SOURCE}");
    let sources =
        env::var_os("DEP_ROCKSDB_CARGO_MANIFEST_DIR").expect("librocksdb-sys exports its source directory");
    let rocksdb = PathBuf::from(sources).join("rocksdb");
    let system = match env::var("CARGO_CFG_TARGET_OS").as_deref() {
        Ok("macos") => "OS_MACOSX",
        _ => "OS_LINUX",
    };
    let mut build = cc::Build::new();
    build.cpp(true).std("c++20").opt_level(3).debug(false).warnings(false);
    build.flag("-include").flag("cstdint").include(rocksdb.join("include")).include(rocksdb);
    // Use the same defines as RocksDB's own build, and disable the unused perf and I/O statistics
    // contexts.
    let names =
        ["HAVE_ALIGNED_NEW", "HAVE_UINT128_EXTENSION", "ROCKSDB_PLATFORM_POSIX", "ROCKSDB_LIB_IO_POSIX"];
    for name in names.into_iter().chain([system, "NPERF_CONTEXT", "NIOSTATS_CONTEXT"]) {
        build.define(name, None);
    }
    build.define("NDEBUG", "1").file(SOURCE).compile("cairn_rocks_iter");
}
