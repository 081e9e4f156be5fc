//! Whether closing a socket sends a reset or a FIN (`SO_LINGER`).

use std::os::fd::AsFd;
use std::time::Duration;

/// Makes dropping the socket send a reset, which marks its data as truncated.
pub(crate) fn reset_on_drop(stream: &impl AsFd) {
    // Ignore a failure to set `SO_LINGER`: the socket then closes in the default way, and nothing else can be done.
    let _ = socket2::SockRef::from(stream).set_linger(Some(Duration::ZERO));
}

/// Makes dropping the socket close it gracefully again, because its data is complete.
pub(crate) fn end_on_drop(stream: &impl AsFd) {
    // Ignore a failure to clear `SO_LINGER`: the socket is then reset on drop, which is the safe outcome.
    let _ = socket2::SockRef::from(stream).set_linger(None);
}
