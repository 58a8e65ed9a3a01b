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
/// bulk update. With 2 arenas, and `mmap` for large allocations, the node retains 0.4 GB, most of
/// which is the block cache.
fn tune_malloc() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: only sets allocator parameters, and no other thread exists yet.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 2);
        libc::mallopt(libc::M_MMAP_THRESHOLD, 64 << 10);
    }
}

/// Replaces C++'s `new` and `delete`, so that RocksDB's blocks and buffers come from mimalloc.
///
/// Each miss in a full block cache frees one block and allocates another of a slightly different
/// size, for which glibc searches long sorted lists under a lock. With one heap, the row and column
/// caches can also reuse the memory that the block cache gives up. Other builds of RocksDB pass
/// blocks to `malloc_usable_size`, and must keep glibc.
#[cfg(all(bundled_rocksdb, target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]
mod block_allocator {
    use std::ffi::c_void;

    /// Includes memtables and write batches. glibc would map new memory for each, and the page
    /// faults cost more than filling it.
    const BLOCK_BYTES: std::ops::Range<usize> = (4 << 10)..(8 << 20);

    unsafe extern "C" {
        safe fn mi_is_in_heap_region(pointer: *const c_void) -> bool;
    }

    #[unsafe(export_name = "_Znam")]
    extern "C" fn new_array(bytes: usize) -> *mut c_void {
        // SAFETY: both functions accept any size.
        let array = unsafe {
            if BLOCK_BYTES.contains(&bytes) { libmimalloc_sys::mi_malloc(bytes) } else { libc::malloc(bytes) }
        };
        // This aborts the process, as `std::bad_alloc` would, which RocksDB does not catch.
        assert!(!array.is_null(), "failed to allocate {bytes} bytes for RocksDB");
        array
    }

    #[unsafe(export_name = "_ZdaPv")]
    unsafe extern "C" fn delete_array(array: *mut c_void) {
        // SAFETY: the array is null or comes from `new_array`, and goes back to its own allocator.
        unsafe {
            if mi_is_in_heap_region(array) { libmimalloc_sys::mi_free(array) } else { libc::free(array) }
        }
    }

    #[unsafe(export_name = "_ZdaPvm")]
    unsafe extern "C" fn delete_sized_array(array: *mut c_void, _bytes: usize) {
        // SAFETY: the caller has the same duties.
        unsafe { delete_array(array) }
    }

    #[unsafe(export_name = "_Znwm")]
    extern "C" fn new_object(bytes: usize) -> *mut c_void {
        new_array(bytes)
    }

    #[unsafe(export_name = "_ZdlPv")]
    unsafe extern "C" fn delete_object(object: *mut c_void) {
        // SAFETY: the caller has the same duties.
        unsafe { delete_array(object) }
    }

    #[unsafe(export_name = "_ZdlPvm")]
    unsafe extern "C" fn delete_sized_object(object: *mut c_void, _bytes: usize) {
        // SAFETY: the caller has the same duties.
        unsafe { delete_array(object) }
    }
}
