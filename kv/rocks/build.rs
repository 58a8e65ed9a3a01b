//! Compiles Cairn's C++ RocksDB iterator if this build can use it.
//!
//! The iterator uses RocksDB's private headers, so it needs the exact version that it was written
//! for, and the linked library must be built from the same sources. Otherwise the engine falls back
//! to RocksDB's public iterator. Two environment variables affect the choice:
//!
//! - `CAIRN_ROCKSDB_PUBLIC_ITERATOR=1` forces the fallback.
//! - `CAIRN_ROCKSDB_BUNDLED=1` declares that the library in `ROCKSDB_LIB_DIR` was built by
//!   `.ci/rocksdb`, from the sources bundled in `librocksdb-sys`. `.ci/cargo` sets it.

use std::path::{Path, PathBuf};
use std::{env, fs};

const ITERATOR_SOURCE: &str = "src/batched_iter.cc";
/// Needs matching headers too, and is compiled under the same conditions.
const COMPRESSION_SOURCE: &str = "src/compression.cc";

/// The RocksDB version against which the iterator has been reviewed and tested.
const ROCKSDB_VERSION: &str = "11.8.1";

fn main() {
    println!("cargo::rerun-if-changed={ITERATOR_SOURCE}");
    println!("cargo::rerun-if-changed={COMPRESSION_SOURCE}");
    println!("cargo::rustc-check-cfg=cfg(batched_iterator)");
    if is_enabled("CAIRN_ROCKSDB_PUBLIC_ITERATOR") {
        return;
    }
    match find_rocksdb() {
        Ok(rocksdb) => {
            compile_iterator(&rocksdb);
            println!("cargo::rustc-cfg=batched_iterator");
        }
        Err(reason) => println!("cargo::warning=using RocksDB's slower public iterator, because {reason}"),
    }
}

/// The RocksDB that this build links.
struct RocksDb {
    sources: PathBuf,
    /// The preprocessor symbol for the target operating system.
    os_define: &'static str,
    /// True if `.ci/rocksdb` built the library, false if `librocksdb-sys` does.
    is_prebuilt: bool,
}

/// Locates the sources of the linked RocksDB, or returns why the iterator cannot use them.
fn find_rocksdb() -> Result<RocksDb, String> {
    let os_define = match env::var("CARGO_CFG_TARGET_OS").as_deref() {
        Ok("linux") => "OS_LINUX",
        Ok("macos") => "OS_MACOSX",
        _ => return Err("the target is neither Linux nor macOS".into()),
    };
    let is_prebuilt = variable("ROCKSDB_LIB_DIR").is_some();
    if is_prebuilt && !is_enabled("CAIRN_ROCKSDB_BUNDLED") {
        return Err("the library in ROCKSDB_LIB_DIR may not match the bundled headers".into());
    }
    let sources = env::var_os("DEP_ROCKSDB_CARGO_MANIFEST_DIR")
        .map(|directory| PathBuf::from(directory).join("rocksdb"))
        .filter(|sources| sources.join("db/db_impl/db_impl.h").is_file())
        .ok_or("RocksDB's private headers are missing")?;
    let version = read_version(&sources).ok_or("RocksDB's version is unknown")?;
    if version != ROCKSDB_VERSION {
        return Err(format!("{ITERATOR_SOURCE} needs RocksDB {ROCKSDB_VERSION}, not {version}"));
    }
    Ok(RocksDb { sources, os_define, is_prebuilt })
}

/// Returns the version of the RocksDB sources as `major.minor.patch`.
fn read_version(sources: &Path) -> Option<String> {
    let header = fs::read_to_string(sources.join("include/rocksdb/version.h")).ok()?;
    let part = |name: &str| {
        let prefix = format!("#define ROCKSDB_{name} ");
        header.lines().find_map(|line| line.strip_prefix(&prefix))
    };
    Some([part("MAJOR")?, part("MINOR")?, part("PATCH")?].join("."))
}

fn compile_iterator(rocksdb: &RocksDb) {
    let mut build = cc::Build::new();
    build.cpp(true).std("c++20").opt_level(3).debug(false).warnings(false);
    build.flag("-include").flag("cstdint").include(rocksdb.sources.join("include")).include(&rocksdb.sources);
    // The private headers must be compiled with the same defines as the library.
    let names =
        ["HAVE_ALIGNED_NEW", "HAVE_UINT128_EXTENSION", "ROCKSDB_PLATFORM_POSIX", "ROCKSDB_LIB_IO_POSIX"];
    for name in names.into_iter().chain([rocksdb.os_define]) {
        build.define(name, None);
    }
    if rocksdb.is_prebuilt {
        build.define("NPERF_CONTEXT", None).define("NIOSTATS_CONTEXT", None);
    }
    build.define("NDEBUG", "1").files([ITERATOR_SOURCE, COMPRESSION_SOURCE]).compile("cairn_rocks_iter");
}

fn is_enabled(name: &str) -> bool {
    variable(name).as_deref() == Some("1")
}

/// Reads an environment variable, and makes Cargo rerun this script when it changes.
fn variable(name: &str) -> Option<String> {
    println!("cargo::rerun-if-env-changed={name}");
    env::var(name).ok()
}
