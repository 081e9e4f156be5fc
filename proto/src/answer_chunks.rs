//! Builds answers to diagnostic requests, split into small parts so that they do not block the stream.

use crate::summary::v1::answer::Kind;
use crate::summary::v1::{Answer, LogLines};

/// The approximate maximum size of one part of an answer to a diagnostic request.
const MAX_PART_BYTES: usize = 32 * 1024;

/// An answer that refuses the request with a reason.
#[must_use]
pub fn refused(number: u64, why: impl Into<String>) -> Answer {
    Answer { number, more: false, kind: Some(Kind::Refused(why.into())) }
}

/// Splits log lines, oldest first, into the parts of an answer to a diagnostic query. Returns at least one part, even
/// without lines.
#[must_use]
pub fn log(number: u64, lines: Vec<String>) -> Vec<Answer> {
    let (mut parts, mut part, mut bytes) = (Vec::new(), Vec::new(), 0);
    for line in lines {
        if bytes + line.len() > MAX_PART_BYTES && !part.is_empty() {
            parts.push(std::mem::take(&mut part));
            bytes = 0;
        }
        bytes += line.len();
        part.push(line);
    }
    parts.push(part);
    let last = parts.len() - 1;
    let answer = |(at, lines)| {
        let lines = LogLines { lines, ..LogLines::default() };
        Answer { number, more: at < last, kind: Some(Kind::Logs(lines)) }
    };
    parts.into_iter().enumerate().map(answer).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_log_is_split_and_the_last_part_is_marked() {
        let lines: Vec<String> = (0..100).map(|n| format!("{n}{}", "x".repeat(1_000))).collect();
        let parts = log(7, lines.clone());
        assert!(parts.len() > 2 && parts.iter().all(|part| part.number == 7));
        let more: Vec<bool> = parts.iter().map(|part| part.more).collect();
        assert_eq!(more.iter().position(|more| !more), Some(parts.len() - 1));
        let said = parts.into_iter().flat_map(|part| match part.kind {
            Some(Kind::Logs(said)) => said.lines,
            other => panic!("{other:?}"),
        });
        assert_eq!(said.collect::<Vec<_>>(), lines);
        assert_eq!(log(7, Vec::new()).len(), 1, "nothing is an answer, too");
    }
}
