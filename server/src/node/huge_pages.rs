//! Maps the program's code with transparent huge pages.
//!
//! A short statement runs a little code from each of many pages, and often misses the instruction
//! TLB. With 2 MiB pages, a few dozen entries cover the whole program. The pages remain part of the
//! page cache, so processes share them and profilers find the symbols.
//!
//! This needs Linux 6.1 or later with huge pages for files; see `MADV_COLLAPSE` in madvise(2).
//! Addresses and file offsets must also be equal modulo 2 MiB, which `server/build.rs` arranges.

use std::ffi::{c_int, c_void};
use std::io;
use std::ops::Range;

const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Requests huge pages for the read-only segments of the executable. This runs in the background,
/// because it may have to read them from disk. After a failure, the ordinary pages remain.
pub(crate) fn request_for_program() {
    let mut segments: Vec<Range<usize>> = Vec::new();
    // SAFETY: the pointer has the type that the callback expects, and outlives the call.
    unsafe { libc::dl_iterate_phdr(Some(collect_segments), (&raw mut segments).cast()) };
    let run = move || segments.into_iter().for_each(collapse);
    if let Err(error) = std::thread::Builder::new().name("cairn-pages".into()).spawn(run) {
        tracing::debug!(%error, "could not start the thread that requests huge pages");
    }
}

/// Appends the addresses of an object's read-only segments to the `Vec<Range<usize>>` at
/// `segments`. Ends the iteration after the first object, which is the executable.
unsafe extern "C" fn collect_segments(
    object: *mut libc::dl_phdr_info,
    _size: usize,
    segments: *mut c_void,
) -> c_int {
    // SAFETY: the C library passes a valid object, and `request_for_program` the vector.
    let (object, segments) = unsafe { (&*object, &mut *segments.cast::<Vec<Range<usize>>>()) };
    // SAFETY: the object has this many program headers.
    let headers = unsafe { std::slice::from_raw_parts(object.dlpi_phdr, object.dlpi_phnum.into()) };
    for header in headers {
        if header.p_type == libc::PT_LOAD && header.p_flags & libc::PF_W == 0 {
            let start = (object.dlpi_addr + header.p_vaddr) as usize;
            segments.push(start..start + header.p_memsz as usize);
        }
    }
    1
}

/// Requests the huge pages that lie entirely within `segment`.
fn collapse(segment: Range<usize>) {
    let start = segment.start.next_multiple_of(HUGE_PAGE_BYTES);
    let bytes = segment.end.saturating_sub(start) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
    // SAFETY: this advice changes neither the contents nor the protection of memory.
    if unsafe { libc::madvise(std::ptr::without_provenance_mut(start), bytes, libc::MADV_COLLAPSE) } != 0 {
        let error = io::Error::last_os_error();
        tracing::debug!(%error, "could not map the program with huge pages");
    }
}
