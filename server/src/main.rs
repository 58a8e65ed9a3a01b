//! The binary `cairn`.

use std::process::ExitCode;

use cairn_server::memory::CountingAllocator;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn main() -> ExitCode {
    tune_malloc();
    allow_files();
    cairn_server::cli::main()
}

/// RocksDB keeps each of its tables open, and a store with more of them than the process may have files open stops. Many
/// systems allow 1,024 unless a process asks for more.
fn allow_files() {
    let limit = getrlimit(Resource::Nofile);
    // Where that is refused it stays as it is.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

/// RocksDB's memory comes from the C library, which keeps what a thread freed for that thread: of a
/// bulk update of 200 MB a node kept 1.1 GB (measured). With few arenas, and large pieces, memtables'
/// above all, taken from the system and given back, it keeps 0.4 GB, most of it the block cache.
fn tune_malloc() {
    #[cfg(target_env = "gnu")]
    // SAFETY: sets parameters of the allocator, before there are other threads.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 2);
        libc::mallopt(libc::M_MMAP_THRESHOLD, 64 << 10);
    }
}
