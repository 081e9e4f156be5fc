//! The check that the property tests and the fuzz target `http2_repair` share.

use super::request::RequestRules;
use super::response::ResponseRules;
use super::{BlockRepairer, RepairRules};
use crate::frame::rewriter::FrameRewriter;
use crate::limits::Limits;
use std::task::{Context, Poll, Waker};
use tokio::io::ReadBuf;

/// What the library gets if it reads a peer's frames in parts of `read_size` bytes.
pub(super) fn repaired<R: RepairRules>(mut bytes: &[u8], read_size: usize) -> Vec<u8> {
    let mut frames = FrameRewriter::incoming(0, &Limits::DEFAULT);
    let mut blocks = BlockRepairer::<R>::new(&Limits::DEFAULT);
    let (mut output, mut buffer, mut cx) =
        (Vec::new(), vec![0; read_size], Context::from_waker(Waker::noop()));
    loop {
        let mut into = ReadBuf::new(&mut buffer);
        match frames.poll_read(&mut bytes, &mut cx, &mut into, |header, head| blocks.edit(header, head)) {
            Poll::Ready(Ok(false)) | Poll::Pending => {}
            Poll::Ready(Ok(true)) if !into.filled().is_empty() => output.extend_from_slice(into.filled()),
            Poll::Ready(_) => return output,
        }
    }
}

/// Repairs any bytes as requests and as responses. The first byte chooses the size of a read.
///
/// # Panics
/// Panics if the result depends on that size.
pub fn fuzz_repair(bytes: &[u8]) {
    let Some((size, frames)) = bytes.split_first() else { return };
    for repaired in [repaired::<RequestRules>, repaired::<ResponseRules>] {
        assert_eq!(repaired(frames, usize::from(*size) + 1), repaired(frames, bytes.len()));
    }
}
