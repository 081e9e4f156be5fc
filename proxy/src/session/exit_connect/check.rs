//! Invariants of the CONNECT parser, for property tests and the fuzz target `exit_connect`.

use super::{ExitResponse, ExitTarget, MAX_HEAD_BYTES};
use futures::FutureExt;
use sealane_route::egress::HostName;
use std::fmt::Debug;
use std::io;
use tokio::io::{AsyncReadExt, Chain, join};

/// Bytes that arrive in two reads.
type SplitInput<'a> = Chain<&'a [u8], &'a [u8]>;

/// Parses the bytes as a request and as a response. Panics if a target changes when it is sent again, or a reason is unsafe to log.
pub(crate) fn check(bytes: &[u8]) {
    if let Some(target) = check_framing(bytes, read_request) {
        let mut sent = Vec::<u8>::new();
        assert_eq!(complete(target.request(&mut join(&b""[..], &mut sent))), None);
        assert_eq!(check_framing(&sent, read_request), Some(target));
    }
    if let Some(ExitResponse { reason, .. }) = check_framing(bytes, read_response) {
        assert!(!reason.contains(['\r', '\n', '\x1b']), "{reason:?}");
    }
}

/// Panics if `read` consumes more than the limit or than the head, or if its result depends on how the bytes are split.
fn check_framing<T: PartialEq + Debug>(
    bytes: &[u8],
    read: fn(&mut SplitInput<'_>) -> Option<T>,
) -> Option<T> {
    let head_length = bytes.windows(4).position(|window| window == b"\r\n\r\n").map(|at| at + 4);
    let read_split_at = |at: usize| {
        let (first, second) = bytes.split_at(at);
        let mut input = first.chain(second);
        let parsed = read(&mut input);
        let (first, second) = input.into_inner();
        let consumed = bytes.len() - first.len() - second.len();
        assert!(consumed as u64 <= MAX_HEAD_BYTES);
        assert!(parsed.is_none() || Some(consumed) == head_length, "consumed {consumed} bytes");
        parsed
    };
    let whole = read_split_at(bytes.len());
    for at in (0..bytes.len()).step_by(bytes.len() / 64 + 1) {
        assert_eq!(read_split_at(at), whole, "split at {at}");
    }
    whole
}

fn read_request(input: &mut SplitInput<'_>) -> Option<ExitTarget> {
    complete(ExitTarget::read(input))
}

fn read_response(input: &mut SplitInput<'_>) -> Option<ExitResponse> {
    let target = ExitTarget { host: HostName::parse("a.test").expect("the name is valid"), port: 443 };
    complete(target.request(&mut join(input, Vec::<u8>::new())))
}

fn complete<T>(reading: impl Future<Output = io::Result<T>>) -> Option<T> {
    reading.now_or_never().expect("all input is there").ok()
}
