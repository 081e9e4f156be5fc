//! Puts a large future on the heap without copying it.

use std::pin::Pin;

/// Like `Box::pin(make())`. The allocation comes first, so the compiler builds the future in it. `Box::pin` copies all of a future
/// from the stack, although most of it is not initialized before the first poll.
#[inline(always)]
pub(crate) fn boxed_future<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    let slot = Box::new_uninit();
    Box::into_pin(Box::write(slot, make()))
}
