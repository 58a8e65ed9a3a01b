//! Memory blocks that are backed by temporary files, for logical replication.
//!
//! The text of a committed value can be far larger than the node's memory, and a slot or a
//! subscription cannot skip it. Such a block is therefore a shared mapping of an unlinked file,
//! whose pages the kernel can write out and reclaim. [`cairn_sql_types::memory::may_use_file`]
//! decides which blocks qualify.
//!
//! These functions run inside the global allocator. They do not panic, and make only small
//! allocations, which never lead back here.

use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;

/// Further blocks come from the heap.
const MAX_BLOCKS: usize = 2048;

/// The smallest page size, to which every mapping is aligned.
pub(super) const MAX_ALIGN: usize = 4096;

/// The directory of the files, and the bytes that they must leave free there.
static DIRECTORY: OnceLock<(PathBuf, u64)> = OnceLock::new();

/// The address of each block. 0 marks a free entry.
static BLOCKS: [AtomicUsize; MAX_BLOCKS] = [const { AtomicUsize::new(0) }; MAX_BLOCKS];
static TOTAL_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Puts the files in `directory`. If a process has several nodes, the first one decides.
///
/// Does nothing if the file system cannot reserve space. Every block would then come from the heap,
/// although the memory check has not counted it.
pub(crate) fn enable(directory: PathBuf, reserved_bytes: u64) {
    let probe = tempfile::tempfile_in(&directory).map(|file| fallocate(&file, FallocateFlags::empty(), 0, 1));
    if probe.is_ok_and(|reserved| reserved == Err(Errno::OPNOTSUPP)) {
        return;
    }
    DIRECTORY.get_or_init(|| (directory, reserved_bytes));
    cairn_sql_types::memory::enable_file_blocks(has_space);
}

/// Returns a block of `size` zero bytes, or `None` after any failure.
#[cold]
pub(super) fn allocate(size: usize) -> Option<*mut u8> {
    let file = tempfile::tempfile_in(&DIRECTORY.get()?.0).ok()?;
    // A write to a page without disk space would raise SIGBUS.
    fallocate(&file, FallocateFlags::empty(), 0, size as u64).ok()?;
    let access = libc::PROT_READ | libc::PROT_WRITE;
    // SAFETY: the kernel chooses an unused address, and nothing else refers to the file.
    let block =
        unsafe { libc::mmap(std::ptr::null_mut(), size, access, libc::MAP_SHARED, file.as_raw_fd(), 0) };
    if block == libc::MAP_FAILED {
        return None;
    }
    if !replace_entry(0, block.addr()) {
        // SAFETY: the mapping has not been used.
        unsafe { libc::munmap(block, size) };
        return None;
    }
    TOTAL_BYTES.fetch_add(size, SeqCst);
    Some(block.cast())
}

/// Returns whether a live block of `size` bytes came from [`allocate`].
#[inline]
pub(super) fn contains(block: *mut u8, size: usize) -> bool {
    size >= cairn_sql_types::memory::MIN_FILE_BLOCK_BYTES
        && TOTAL_BYTES.load(SeqCst) > 0
        && BLOCKS.iter().any(|entry| entry.load(SeqCst) == block.addr())
}

/// Frees a block and its file.
///
/// # Safety
///
/// `block` must be a result of [`allocate`] for `size`, and must not be used afterwards.
#[cold]
pub(super) unsafe fn free(block: *mut u8, size: usize) {
    // The entry goes first, because the heap may reuse the address at once.
    replace_entry(block.addr(), 0);
    TOTAL_BYTES.fetch_sub(size, SeqCst);
    unsafe { libc::munmap(block.cast(), size) };
}

fn replace_entry(old: usize, new: usize) -> bool {
    BLOCKS.iter().any(|entry| entry.compare_exchange(old, new, SeqCst, SeqCst).is_ok())
}

fn has_space(size: usize, max_total: usize) -> bool {
    TOTAL_BYTES.load(SeqCst).saturating_add(size) <= max_total
        && DIRECTORY.get().is_some_and(|(directory, reserved)| {
            let needed = reserved.saturating_add(size as u64);
            statvfs(directory.as_path())
                .is_ok_and(|space| space.f_bavail.saturating_mul(space.f_frsize) >= needed)
        })
}
