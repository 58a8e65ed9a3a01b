//! The batched iterator over a RocksDB column family. It is compiled only if the build script finds
//! the private headers of the expected RocksDB version.
//!
//! The C++ side (`batched_iter.cc`) returns entries in pages, so advancing usually just increments
//! a pointer.

use std::ffi::{CStr, c_char};
use std::marker::PhantomData;
use std::ptr::{self, NonNull};
use std::slice;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_kv::Result;
use cairn_kv::damage::DamageFlag;
use cairn_kv::engine::{Cf, EngineIter};
use librocksdb_sys::{rocksdb_column_family_handle_t, rocksdb_t};
use rocksdb::{AsColumnFamilyRef, AsRawPtr, ColumnFamily, DB};

use crate::read_error;

/// The opaque C type `cairn_iterator`.
#[repr(C)]
struct Raw {
    _private: [u8; 0],
}

#[repr(C)]
struct Entry {
    key: *const u8,
    key_len: usize,
    value: *const u8,
    value_len: usize,
}

/// Consecutive entries. They remain valid until the next page is requested.
#[repr(C)]
struct Page {
    entries: *const Entry,
    count: usize,
}

unsafe extern "C" {
    fn cairn_iterator_open(
        db: *mut rocksdb_t,
        family: *mut rocksdb_column_family_handle_t,
        lower: *const u8,
        lower_len: usize,
        upper: *const u8,
        upper_len: usize,
        fill_cache: bool,
    ) -> NonNull<Raw>;
    fn cairn_iterator_close(iterator: *mut Raw) -> usize;
    fn cairn_iterator_first(iterator: *mut Raw) -> Page;
    fn cairn_iterator_last(iterator: *mut Raw) -> Page;
    fn cairn_iterator_seek(iterator: *mut Raw, key: *const u8, key_len: usize) -> Page;
    fn cairn_iterator_seek_for_prev(iterator: *mut Raw, key: *const u8, key_len: usize) -> Page;
    fn cairn_iterator_next(iterator: *mut Raw, read_blobs: bool) -> Page;
    fn cairn_iterator_prev(iterator: *mut Raw, key: *const u8, key_len: usize) -> Page;
    fn cairn_iterator_error(iterator: *const Raw) -> *mut c_char;
}

/// An iterator over `[lower, upper)` that sees the state at its creation.
pub(crate) struct BatchedIter<'a> {
    cf: Cf,
    raw: NonNull<Raw>,
    /// The remainder of the current page, starting with the current entry.
    page: Page,
    /// Counter for the overwritten memtable entries that this iterator skips.
    skip_counter: Option<&'a AtomicU64>,
    damage: &'a DamageFlag,
    db: PhantomData<&'a DB>,
}

// SAFETY: the iterator has no thread-local state, and shared references only read it.
unsafe impl Send for BatchedIter<'_> {}

impl<'a> BatchedIter<'a> {
    /// Opens an iterator. An empty `upper` means unbounded. If `fill_cache` is set, blocks read
    /// from disk are added to the block cache. When the iterator is dropped, it adds the number of
    /// overwritten memtable entries that it skipped to `skip_counter`.
    pub(crate) fn open(
        db: &'a DB,
        (cf, family): (Cf, &'a ColumnFamily),
        lower: &[u8],
        upper: &[u8],
        fill_cache: bool,
        skip_counter: Option<&'a AtomicU64>,
        damage: &'a DamageFlag,
    ) -> BatchedIter<'a> {
        // SAFETY: both handles are valid for `'a`, and the bounds are copied.
        let raw = unsafe {
            cairn_iterator_open(
                db.as_raw_ptr(),
                family.inner(),
                lower.as_ptr(),
                lower.len(),
                upper.as_ptr(),
                upper.len(),
                fill_cache,
            )
        };
        BatchedIter {
            cf,
            raw,
            page: Page { entries: ptr::null(), count: 0 },
            skip_counter,
            damage,
            db: PhantomData,
        }
    }

    /// Advances to the next entry. Values in blob files appear empty unless `read_blobs` is set.
    #[inline]
    fn advance(&mut self, read_blobs: bool) {
        match self.page.count {
            0 => {}
            // SAFETY: the iterator is open, and the previous page is not used again.
            1 => self.page = unsafe { cairn_iterator_next(self.raw.as_ptr(), read_blobs) },
            count => {
                // SAFETY: the page has another entry.
                let entries = unsafe { self.page.entries.add(1) };
                self.page = Page { entries, count: count - 1 };
            }
        }
    }
}

impl Drop for BatchedIter<'_> {
    fn drop(&mut self) {
        // SAFETY: the iterator was created by `open` and is exclusively owned.
        let skipped = unsafe { cairn_iterator_close(self.raw.as_ptr()) };
        if let Some(count) = self.skip_counter.filter(|_| skipped > 0) {
            count.fetch_add(skipped as u64, Ordering::Relaxed);
        }
    }
}

// SAFETY (all calls): the iterator is open, and a page is not used after the next one is requested.
impl EngineIter for BatchedIter<'_> {
    fn seek(&mut self, key: &[u8]) {
        self.page = unsafe { cairn_iterator_seek(self.raw.as_ptr(), key.as_ptr(), key.len()) };
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        self.page = unsafe { cairn_iterator_seek_for_prev(self.raw.as_ptr(), key.as_ptr(), key.len()) };
    }

    fn seek_to_first(&mut self) {
        self.page = unsafe { cairn_iterator_first(self.raw.as_ptr()) };
    }

    fn seek_to_last(&mut self) {
        self.page = unsafe { cairn_iterator_last(self.raw.as_ptr()) };
    }

    #[inline]
    fn next(&mut self) {
        self.advance(true);
    }

    fn next_key(&mut self) {
        self.advance(false);
    }

    fn prev(&mut self) {
        if self.valid() {
            // The C++ side copies the key before it invalidates the page.
            let (key, key_len) = (self.key().as_ptr(), self.key().len());
            self.page = unsafe { cairn_iterator_prev(self.raw.as_ptr(), key, key_len) };
        }
    }

    fn valid(&self) -> bool {
        self.page.count > 0
    }

    #[inline]
    fn entry(&self) -> Option<(&[u8], &[u8])> {
        if self.page.count == 0 {
            return None;
        }
        // SAFETY: the page has an entry, and its key and value are valid for as long as the page
        // is.
        unsafe {
            let entry = &*self.page.entries;
            let key = slice::from_raw_parts(entry.key, entry.key_len);
            Some((key, slice::from_raw_parts(entry.value, entry.value_len)))
        }
    }

    fn key(&self) -> &[u8] {
        self.entry().expect("the iterator is valid").0
    }

    fn value(&self) -> &[u8] {
        self.entry().expect("the iterator is valid").1
    }

    fn status(&self) -> Result<()> {
        if self.valid() {
            return Ok(());
        }
        // SAFETY: we own the message and must free it.
        let message = unsafe {
            let message = cairn_iterator_error(self.raw.as_ptr());
            if message.is_null() {
                return Ok(());
            }
            let text = CStr::from_ptr(message).to_string_lossy().into_owned();
            librocksdb_sys::rocksdb_free(message.cast());
            text
        };
        Err(self.damage.observe(read_error(self.cf, None, &message)))
    }
}
