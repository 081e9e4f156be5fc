//! What happened in one run.

use std::ops::Range;

/// One request of a caller.
#[derive(Debug, Default)]
pub(super) struct Request {
    pub(super) caller: usize,
    pub(super) began: u64,
    pub(super) ended: u64,
    pub(super) user: u64,
    pub(super) is_bad: bool,
    pub(super) has_failed: bool,
    /// Decides all that is random about the request, so that it is the same under every router.
    pub(super) seed: u64,
    /// The pod of each attempt at the last service.
    pub(super) pods: Vec<u64>,
    /// The place of the last of these attempts.
    pub(super) place: usize,
}

#[derive(Default)]
pub(super) struct History {
    /// By the time of their start.
    pub(super) requests: Vec<Request>,
    pub(super) pod_ejections: usize,
    pub(super) locality_ejections: usize,
}

impl History {
    /// The requests that began in this time.
    pub(super) fn during(&self, ms: Range<u64>) -> &[Request] {
        let at = |ms| self.requests.partition_point(|request| request.began < ms);
        &self.requests[at(ms.start)..at(ms.end)]
    }

    /// The requests that began this long after the first failure ended, or later.
    pub(super) fn after_first_failure(&self, delay_ms: u64) -> &[Request] {
        let first =
            self.requests.iter().filter(|request| request.has_failed).map(|request| request.ended).min();
        self.during(first.unwrap_or(0) + delay_ms..u64::MAX)
    }
}

pub(super) fn share<'a>(
    requests: impl IntoIterator<Item = &'a Request>,
    filter: impl Fn(&Request) -> bool,
) -> f64 {
    let count = |(matches, all), request| (matches + u32::from(filter(request)), all + 1);
    let (matches, all) = requests.into_iter().fold((0, 0), count);
    f64::from(matches) / f64::from(all.max(1))
}

/// The share of a caller's requests that have failed.
pub(super) fn failed_share(requests: &[Request], caller: usize) -> f64 {
    share(requests.iter().filter(|request| request.caller == caller), |request| request.has_failed)
}
