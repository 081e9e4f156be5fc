//! Summarizes failed connect attempts for an HTTP error. The connection log lists each attempt.

use crate::telemetry::connection_stats::ConnectFailure;

/// Names each cause once, with its first address and the number of attempts; `None` without failures.
pub(super) fn summarize(failures: &[ConnectFailure]) -> Option<String> {
    let cause = |failure: &ConnectFailure| failure.message.replace(failure.address.as_str(), "");
    let mut groups: Vec<(&ConnectFailure, usize)> = Vec::new();
    for failure in failures {
        let group = groups
            .iter()
            .position(|(first, _)| first.cluster == failure.cluster && cause(first) == cause(failure));
        match group {
            Some(index) => groups[index].1 += 1,
            None => groups.push((failure, 1)),
        }
    }
    let texts: Vec<String> = groups.into_iter().map(|(first, count)| describe(first, count)).collect();
    (!texts.is_empty()).then(|| texts.join("; "))
}

fn describe(failure: &ConnectFailure, count: usize) -> String {
    let cluster = failure.cluster.as_ref().map(|cluster| format!("{cluster}: ")).unwrap_or_default();
    let attempts = if count > 1 { format!(" ({count} attempts)") } else { String::new() };
    format!("{cluster}{}{attempts}", failure.message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::diagnostics::summary::CallFailureReason;

    #[test]
    fn equal_causes_are_merged() {
        let failures =
            [("a:1", "refused"), ("b:1", "timed out"), ("c:1", "refused")].map(|(address, why)| {
                ConnectFailure::new(CallFailureReason::UpstreamUnreachable, format!("{address} {why}"))
                    .at(address)
            });
        assert_eq!(summarize(&failures).unwrap(), "a:1 refused (2 attempts); b:1 timed out");
        assert_eq!(summarize(&[]), None);
    }
}
