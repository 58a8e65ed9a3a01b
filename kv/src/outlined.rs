//! Futures whose code is generated once.

use std::pin::Pin;
use std::task::{Context, Poll};

/// Returns a future that behaves like `future`, and polls it in a function that is never inlined.
///
/// rustc copies the code of an `async fn`, and of everything that it awaits, into each codegen unit
/// that awaits it. Callers of this function share one copy. Unlike [`boxed`](crate::boxed), it
/// allocates nothing and accepts generic code, but the future stays as large as it was.
#[inline]
pub fn outlined<F: Future>(future: F) -> Outlined<F> {
    Outlined(future)
}

/// The future that [`outlined`] returns.
#[must_use = "futures do nothing unless they are awaited"]
#[repr(transparent)]
pub struct Outlined<F>(F);

impl<F: Future> Future for Outlined<F> {
    type Output = F::Output;

    #[inline(never)]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        // SAFETY: Nothing moves the private field, and `Self` is `Unpin` only if `F` is.
        unsafe { self.map_unchecked_mut(|this| &mut this.0) }.poll(context)
    }
}
