//! Invariants of the frame scanner, for property tests and the fuzz target `session_frames`.

use super::FrameScanner;

/// Scans the input in turns, each limited to a number of HTTP/2 frames. Panics if a turn does not end at a frame boundary,
/// or has the wrong number of frames. The first two input bytes set the chunk size and the frames per turn.
pub(crate) fn check(bytes: &[u8]) {
    let [piece, turn, bytes @ ..] = bytes else { return };
    let (piece, turn) = (usize::from(*piece) + 1, usize::from(*turn % 8) + 1);
    let (mut frames, mut allowed, mut at, mut stops) = (FrameScanner::default(), turn, 0, Vec::new());
    while at < bytes.len() {
        let offered = &bytes[at..bytes.len().min(at + piece)];
        let passed = frames.advance(offered, &mut allowed);
        at += passed;
        if passed < offered.len() {
            stops.push(at);
            allowed = turn;
        }
    }
    let expected: Vec<usize> = frame_starts(bytes).step_by(turn).skip(1).collect();
    assert_eq!(stops, expected);
}

/// Reference implementation: the frame offsets, given all bytes at once.
fn frame_starts(bytes: &[u8]) -> impl Iterator<Item = usize> {
    let next = |at: &usize| {
        let [high, middle, low] = *bytes.get(*at..)?.first_chunk()?;
        Some(at + 9 + u32::from_be_bytes([0, high, middle, low]) as usize)
    };
    std::iter::successors(Some(0), next).take_while(|at| *at < bytes.len())
}
