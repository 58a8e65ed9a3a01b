//! Measures the heap for the SQL memory budget ([`cairn_sql_types::memory`]), and chooses the
//! default sizes of the budget and the block cache.

use std::alloc::{GlobalAlloc, Layout};
use std::fs::read_to_string;
use std::path::Path;

use cairn_sql_types::memory::{may_use_file, record_allocation, record_free};
use libmimalloc_sys::{mi_malloc, mi_realloc};
use mimalloc::MiMalloc;
use rustix::process::{Resource, getrlimit};

use super::{file_blocks, thread_cache};

/// Smallest budget, in bytes. The node's own heap counts against the budget too.
pub const MIN_BUDGET: usize = 64 << 20;

/// Memory that we assume if the system reports no limit at all.
const FALLBACK_LIMIT: u64 = 4 << 30;

/// mimalloc, with every allocation counted against the budget, except blocks that files back.
pub struct CountingAllocator;

// SAFETY: every method forwards its arguments to mimalloc, to `thread_cache` if the layout has a
// size class, or to `file_blocks`, which recognizes its own blocks. Counting does not unwind.
unsafe impl GlobalAlloc for CountingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if let Some(class) = size_class(layout.size(), layout.align()) {
            return counted(thread_cache::allocate(class), layout.size());
        }
        if let Some(block) = file_block(layout) {
            return block;
        }
        let block = match is_aligned_by_default(layout) {
            true => unsafe { mi_malloc(layout.size()) }.cast(),
            false => unsafe { MiMalloc.alloc(layout) },
        };
        counted(block, layout.size())
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if let Some(class) = size_class(layout.size(), layout.align()) {
            let block = thread_cache::allocate(class);
            if !block.is_null() {
                unsafe { block.write_bytes(0, layout.size()) };
            }
            return counted(block, layout.size());
        }
        if let Some(block) = file_block(layout) {
            return block;
        }
        counted(unsafe { MiMalloc.alloc_zeroed(layout) }, layout.size())
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if let Some(class) = size_class(layout.size(), layout.align()) {
            record_free(layout.size());
            return unsafe { thread_cache::free(block, class) };
        }
        if file_blocks::contains(block, layout.size()) {
            return unsafe { file_blocks::free(block, layout.size()) };
        }
        record_free(layout.size());
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if size_class(size.min(layout.size()), layout.align()).is_some()
            || file_blocks::contains(block, layout.size())
            || may_use_file(size)
        {
            return unsafe { relocate(block, layout, size) };
        }
        // The old and the new block both count while the contents are copied.
        record_allocation(size);
        let moved: *mut u8 = match is_aligned_by_default(layout) {
            true => unsafe { mi_realloc(block.cast(), size) }.cast(),
            false => unsafe { MiMalloc.realloc(block, layout, size) },
        };
        record_free(if moved.is_null() { size } else { layout.size() });
        moved
    }
}

/// Returns the class of a block in [`thread_cache`], if it has one.
#[inline]
fn size_class(size: usize, align: usize) -> Option<usize> {
    (size <= thread_cache::MAX_BYTES && align <= thread_cache::GRANULE_BYTES)
        .then(|| thread_cache::class_of(size))
}

#[inline]
fn file_block(layout: Layout) -> Option<*mut u8> {
    if may_use_file(layout.size()) && layout.align() <= file_blocks::MAX_ALIGN {
        file_blocks::allocate(layout.size())
    } else {
        None
    }
}

/// Reallocates by copying. It has the contract of [`GlobalAlloc::realloc`].
unsafe fn relocate(block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
    unsafe {
        let moved = CountingAllocator.alloc(Layout::from_size_align_unchecked(size, layout.align()));
        if !moved.is_null() {
            moved.copy_from_nonoverlapping(block, size.min(layout.size()));
            CountingAllocator.dealloc(block, layout);
        }
        moved
    }
}

/// Returns whether C's `malloc` aligns a block that is too large for a size class. [`MiMalloc`]
/// always asks for an aligned block, which costs about 200 more instructions unless the size is a
/// power of two.
#[inline]
fn is_aligned_by_default(layout: Layout) -> bool {
    layout.align() <= thread_cache::GRANULE_BYTES
}

#[inline]
fn counted(block: *mut u8, size: usize) -> *mut u8 {
    if !block.is_null() {
        record_allocation(size);
    }
    block
}

/// Returns the default size of the block cache in bytes: a quarter of the memory available to the
/// process. The operating system's page cache holds the same blocks, compressed, in what is left.
pub fn default_cache_size() -> usize {
    available_memory() / 4
}

/// Returns the default budget in bytes: a quarter of the memory available to the process, after the
/// block cache. A buffer that doubles just below the budget briefly takes three times the budget,
/// and RocksDB's memtables and the thread stacks need room as well.
pub fn default_budget(cache_bytes: usize) -> usize {
    (available_memory().saturating_sub(cache_bytes) / 4).max(MIN_BUDGET)
}

/// Returns the size in bytes that logical replication may let the heap reach, whatever the budget:
/// three quarters of the memory available to the process, after the block cache.
pub fn hard_limit(cache_bytes: usize) -> usize {
    3 * default_budget(cache_bytes)
}

/// Returns the lowest limit on the process's memory, in bytes.
fn available_memory() -> usize {
    // These count reserved address space, of which stacks and allocator arenas leave much unused.
    let rlimits = [Resource::As, Resource::Data].map(|resource| Some(getrlimit(resource).current? / 2));
    let limit = [physical_memory(), cgroup_limit()].into_iter().chain(rlimits).flatten().min();
    usize::try_from(limit.unwrap_or(FALLBACK_LIMIT)).unwrap_or(usize::MAX)
}

pub(crate) fn physical_memory() -> Option<u64> {
    // SAFETY: `sysconf` has no preconditions.
    let read = |name| u64::try_from(unsafe { libc::sysconf(name) }).ok();
    read(libc::_SC_PHYS_PAGES)?.checked_mul(read(libc::_SC_PAGESIZE)?)
}

pub(crate) fn cgroup_limit() -> Option<u64> {
    lowest_cgroup_limit(&read_to_string("/proc/self/cgroup").ok()?, Path::new("/sys/fs/cgroup"))
}

/// Returns the lowest memory limit, in bytes, of a process's control groups and their ancestors.
/// `membership` has the format of `/proc/self/cgroup`, version 1 or 2; see cgroups(7).
pub fn lowest_cgroup_limit(membership: &str, mount: &Path) -> Option<u64> {
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (root, file) = match controllers {
            "" => (mount.to_owned(), "memory.max"),
            "memory" => (mount.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        // An unlimited group contains "max". In a container, only the root may be visible.
        let read =
            |group: &Path| read_to_string(root.join(group).join(file)).ok()?.trim().parse::<u64>().ok();
        Path::new(group.trim_start_matches('/')).ancestors().filter_map(read).min()
    };
    membership.lines().filter_map(limit_of).min()
}
