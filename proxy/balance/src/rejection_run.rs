//! Rejections: responses that blame the request, such as 404, and the refusals of a pod's sidecar.
//!
//! They are right answers as long as other pods give them as often. A misdeployed pod gives far more, and gives them fast.

use crate::port_stats::Tally;

/// The negative log-probability of a run of rejections that ejects a pod.
const EJECTION_EVIDENCE: f64 = 10.0;
/// The usual rate weighs as much as this many responses during the run.
const PRIOR_RESPONSES: f64 = 40.0;

/// The rejections of one pod since it last accepted a request.
#[derive(Debug, Default)]
pub(crate) struct RejectionRun {
    pub(crate) len: u32,
    /// The port's responses before the first of them.
    before: Tally,
    /// The port's rate of rejections at that time.
    usual: f64,
}

impl RejectionRun {
    /// Adds a response to the run and to the port's `responses`. Returns whether the other pods make the run too long to be chance.
    pub(crate) fn record(&mut self, is_rejected: bool, responses: &mut Tally, usual: f64) -> bool {
        if !is_rejected {
            (self.len, responses.successes) = (0, responses.successes + 1);
            return false;
        }
        if self.len == 0 {
            (self.before, self.usual) = (*responses, usual);
        }
        (self.len, responses.failures) = (self.len.saturating_add(1), responses.failures + 1);
        let accepted = (responses.successes - self.before.successes) as f64;
        let rejected = (responses.failures - self.before.failures) as f64 - f64::from(self.len);
        f64::from(self.len) * (accepted / (rejected + 2.0 + PRIOR_RESPONSES * self.usual)).ln_1p()
            >= EJECTION_EVIDENCE
    }
}
