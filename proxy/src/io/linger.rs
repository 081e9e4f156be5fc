//! Whether closing a socket sends a reset or a FIN (`SO_LINGER`).

use std::os::fd::AsFd;
use std::time::Duration;

/// Makes the drop of a plain stream a reset: what it carried was cut short.
pub(crate) fn reset_on_drop(stream: &impl AsFd) {
    // When even that fails the stream ends as the kernel likes; there is nothing left to do for it.
    let _ = socket2::SockRef::from(stream).set_linger(Some(Duration::ZERO));
}

/// Makes the drop of a plain stream its ordinary end again: what it carried is whole.
pub(crate) fn end_on_drop(stream: &impl AsFd) {
    // Where that fails the stream is reset, and nobody takes it for whole that is not.
    let _ = socket2::SockRef::from(stream).set_linger(None);
}
