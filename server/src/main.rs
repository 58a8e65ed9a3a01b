//! Entry point of the `cairn` binary. Sets up allocators and process limits, then runs the CLI.

use std::io::Write;
use std::process::ExitCode;

use cairn_server::node::memory::CountingAllocator;
use cairn_txn::cluster_version::{BINARY_VERSIONS, VersionRange};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn main() {
    run(BINARY_VERSIONS);
}

/// Runs the program with support for these cluster versions, and exits.
pub fn run(versions: VersionRange) -> ! {
    tune_malloc();
    raise_open_file_limit();
    exit_without_destructors(cairn_server::cli::main(versions))
}

/// Ends the process without running the destructors of RocksDB's global objects. A background
/// thread may still be closing an engine, and would abort the process if it used one of them.
fn exit_without_destructors(code: ExitCode) -> ! {
    cairn_server::monitoring::log::flush();
    let _ = std::io::stdout().flush();
    // `ExitCode` does not expose its number.
    let status = (0..=u8::MAX).find(|number| ExitCode::from(*number) == code).unwrap_or(1);
    // SAFETY: `_exit` has no preconditions.
    unsafe { libc::_exit(i32::from(status)) }
}

/// Raises the soft limit on open files to the hard limit. RocksDB keeps every SST file open, so the
/// store stops once it has more of them than the limit allows. Many systems default to 1,024.
fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    // If this fails, the old limit stays in effect.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

/// Tunes glibc's allocator, which RocksDB uses, to return freed memory to the system.
///
/// By default, freed memory stays in per-thread arenas: we measured 1.1 GB retained after a 200 MB
/// bulk update. With 2 arenas, and `mmap` for large allocations (mainly memtables), the node
/// retains 0.4 GB, most of which is the block cache.
fn tune_malloc() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: only sets allocator parameters, and no other thread exists yet.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 2);
        libc::mallopt(libc::M_MMAP_THRESHOLD, 64 << 10);
    }
}
