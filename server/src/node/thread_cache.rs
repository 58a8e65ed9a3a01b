//! Each thread's most recently freed small blocks, which it allocates again first.
//!
//! mimalloc reuses a freed block only after all other free blocks of its page (Leijen et al.,
//! "Mimalloc: Free List Sharding in Action", 2019). After one large statement, a thread therefore
//! cycles through 64 KiB for each size class. That exceeds the CPU's second-level cache, and
//! allocations took up to a fifth of the time of later queries. mimalloc has no option for this.

use std::cell::Cell;
use std::ptr::null_mut;

use libmimalloc_sys::{mi_free, mi_malloc};

/// The difference in size between two classes, and the alignment of all blocks.
pub const GRANULE_BYTES: usize = 16;

/// The size of the largest class.
pub const MAX_BYTES: usize = 1 << 10;

/// A class keeps about this many bytes, so a thread keeps at most 64 times as many.
const CLASS_BYTES: usize = 8 << 10;

/// The free blocks of one size class. Each starts with a pointer to the next.
struct FreeList {
    head: Cell<*mut u8>,
    /// The number of blocks that may be added. Zero unless the state is [`State::Active`].
    room: Cell<usize>,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Unused,
    Active,
    Exited,
}

/// Separate from the lists, because a thread-local with a destructor is slower to access.
struct ReleaseOnExit;

thread_local! {
    static LISTS: [FreeList; MAX_BYTES / GRANULE_BYTES] =
        const { [const { FreeList { head: Cell::new(null_mut()), room: Cell::new(0) } }; _] };
    static STATE: Cell<State> = const { Cell::new(State::Unused) };
    static RELEASE_ON_EXIT: ReleaseOnExit = const { ReleaseOnExit };
}

/// Returns the size class of a block of 1 to [`MAX_BYTES`] bytes.
#[inline]
pub fn class_of(bytes: usize) -> usize {
    bytes.wrapping_sub(1) % MAX_BYTES / GRANULE_BYTES
}

fn bytes_of(class: usize) -> usize {
    (class + 1) * GRANULE_BYTES
}

/// Returns a block of this class, or null if there is no memory.
#[inline]
pub fn allocate(class: usize) -> *mut u8 {
    // SAFETY: `mi_malloc` accepts any size.
    LISTS.with(|lists| lists[class].pop()).unwrap_or_else(|| unsafe { mi_malloc(bytes_of(class)) }.cast())
}

/// Frees a block.
///
/// # Safety
///
/// [`allocate`] must have returned it for this class, on any thread. It must not be used again.
#[inline]
pub unsafe fn free(block: *mut u8, class: usize) {
    LISTS.with(|lists| {
        let list = &lists[class];
        if list.room.get() > 0 {
            list.room.set(list.room.get() - 1);
            // SAFETY: the block is large enough and aligned for a pointer.
            unsafe { block.cast::<*mut u8>().write(list.head.replace(block)) };
        } else {
            // SAFETY: the block comes from mimalloc.
            unsafe { mi_free(block.cast()) };
            if STATE.get() == State::Unused {
                activate();
            }
        }
    });
}

/// Returns the calling thread's blocks to mimalloc.
pub fn release() {
    LISTS.with(|lists| {
        for block in lists.iter().flat_map(|list| std::iter::from_fn(|| list.pop())) {
            // SAFETY: the block comes from mimalloc, and only the list referred to it.
            unsafe { mi_free(block.cast()) };
        }
    });
}

#[cold]
fn activate() {
    STATE.set(State::Exited);
    // The first access registers the destructor. Access fails once the thread is exiting.
    if RELEASE_ON_EXIT.try_with(|_| ()).is_ok() {
        STATE.set(State::Active);
        LISTS.with(|lists| {
            lists.iter().enumerate().for_each(|(class, list)| list.room.set(CLASS_BYTES / bytes_of(class)));
        });
    }
}

impl FreeList {
    #[inline]
    fn pop(&self) -> Option<*mut u8> {
        let block = Some(self.head.get()).filter(|block| !block.is_null())?;
        // SAFETY: `free` has written the pointer, and nothing has used the block since.
        self.head.set(unsafe { block.cast::<*mut u8>().read() });
        self.room.set(self.room.get() + 1);
        Some(block)
    }
}

impl Drop for ReleaseOnExit {
    fn drop(&mut self) {
        release();
        STATE.set(State::Exited);
        LISTS.with(|lists| lists.iter().for_each(|list| list.room.set(0)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(class: usize) -> usize {
        // SAFETY: as in `FreeList::pop`.
        let next = |block: &*mut u8| (!block.is_null()).then(|| unsafe { block.cast::<*mut u8>().read() });
        LISTS.with(|lists| std::iter::successors(Some(lists[class].head.get()), next).count() - 1)
    }

    #[test]
    fn keeps_a_bounded_number_of_blocks_and_reuses_the_last() {
        for bytes in [1, 16, 17, 200, MAX_BYTES] {
            let class = class_of(bytes);
            assert!((bytes..bytes + GRANULE_BYTES).contains(&bytes_of(class)));
            let blocks: Vec<_> = (0..1000).map(|_| allocate(class)).collect();
            assert!(blocks.iter().all(|block| block.addr() % GRANULE_BYTES == 0));
            // SAFETY: each block is freed once.
            unsafe {
                blocks.into_iter().for_each(|block| free(block, class));
                assert_eq!(count(class), CLASS_BYTES / bytes_of(class));
                let block = allocate(class);
                free(block, class);
                assert_eq!(allocate(class), block);
                free(block, class);
            }
            release();
            assert_eq!(count(class), 0);
        }
    }
}
