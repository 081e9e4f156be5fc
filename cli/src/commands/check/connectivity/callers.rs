//! Decides whether the real callers of a cluster fail, which one test call cannot show. Pure.
//!
//! They fail if their own traffic has errors, and `sealane status` has a problem for the service. The first condition spares the
//! clusters whose callers are fine. The second one ends with the problem, while the counts cover a whole minute.

use sealane_api::requests::RequestRow;
use sealane_api::{CallSide, Cause, FailureReason, Problem, SeenFailure, Severity};
use sealane_diagnostics::problem::{Code, ONGOING_FAILURE_WINDOW_MS};
use serde::Serialize;

/// Fewer failed and refused requests in a minute are isolated errors.
const MIN_ERRORS: u64 = 3;
/// So is a smaller share of one caller's requests to one backend.
const MIN_ERROR_PERCENT: u64 = 1;

/// What the servers know about one cluster's traffic to a service.
#[derive(Debug, Clone, Default)]
pub(super) struct CallerEvidence<'a> {
    pub(super) service: &'a str,
    pub(super) from: &'a str,
    /// The only cluster that the user asks about.
    pub(super) to: Option<&'a str>,
    /// The cluster in which the test call passed; `None` if it failed, or a route answered it.
    pub(super) passed_in: Option<&'a str>,
    pub(super) has_test_failed: bool,
    pub(super) causes: &'a [Cause],
    pub(super) failures: &'a [SeenFailure],
    pub(super) problems: &'a [Problem],
    /// The requests of the last minute, by edge.
    pub(super) rows: &'a [RequestRow],
}

/// The callers' requests of the last minute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(super) struct CallerRequests {
    pub(super) requests: u64,
    pub(super) failures: u64,
    pub(super) refused: u64,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct CallerVerdict {
    pub(super) callers_fail: bool,
    pub(super) callers: CallerRequests,
    /// The known causes of failures in an exporting cluster. The test call can pass despite them, if it went to another
    /// exporter or reached the wrong pod.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) causes: Vec<Cause>,
    /// The problems that explain the failures. In a chain of services, their subject is the last one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) problems: Vec<Problem>,
}

impl CallerEvidence<'_> {
    pub(super) fn judge(&self) -> CallerVerdict {
        let sum = |count: fn(&RequestRow) -> u64| self.own_rows().map(count).fold(0, u64::saturating_add);
        let callers = CallerRequests {
            requests: sum(|row| row.requests),
            failures: sum(|row| row.failures),
            refused: sum(|row| row.refused),
        };
        let requests_fail = sum(errors) >= MIN_ERRORS
            && self.own_rows().any(|row| errors(row).saturating_mul(100) / MIN_ERROR_PERCENT >= row.requests);
        let is_confirmed = |problem: &Problem| {
            requests_fail || problem.severity == Severity::Error && self.connections_fail()
        };
        let problems: Vec<Problem> = self
            .service_problems()
            .filter(|problem| {
                is_confirmed(problem) || self.has_test_failed && problem.severity == Severity::Error
            })
            .cloned()
            .collect();

        // Without requests there is only the servers' word. An older server marks no cause as intermittent.
        let stands = |cause: &Cause| {
            let is_on_path = cause.backend.is_some()
                || cause.dependency.is_some()
                || self.passed_in == Some(&cause.cluster);
            let has_errors = callers.requests == 0 || sum(errors) > 0;
            is_on_path && (cause.intermittent && has_errors || cause.code == Code::ApplicationHangs.as_str())
        };
        let is_shown = |cause: &&Cause| {
            self.is_asked_for(Some(&cause.cluster))
                && (self.has_test_failed
                    || cause.can_misroute()
                    || cause.code == Code::CallsFail.as_str()
                    || stands(cause))
        };
        let causes: Vec<Cause> = self.causes.iter().filter(is_shown).cloned().collect();
        let callers_fail = problems.iter().any(is_confirmed) || causes.iter().any(stands);
        CallerVerdict { callers_fail, callers, causes, problems }
    }

    fn is_asked_for(&self, cluster: Option<&str>) -> bool {
        self.to.is_none() || self.to == cluster
    }

    fn own_rows(&self) -> impl Iterator<Item = &RequestRow> {
        self.rows.iter().filter(|row| {
            row.labels.from_cluster.as_deref() == Some(self.from)
                && self.is_asked_for(row.labels.to_cluster.as_deref())
        })
    }

    fn connections_fail(&self) -> bool {
        self.failures.iter().any(|seen| {
            seen.side == CallSide::Calling
                && seen.last_ms <= ONGOING_FAILURE_WINDOW_MS
                && self.is_asked_for(seen.other.as_deref())
                // A connection that found no endpoint may have asked for another port, or came before the import.
                && seen.reason != FailureReason::NoHealthyUpstream
        })
    }

    fn service_problems(&self) -> impl Iterator<Item = &Problem> {
        self.problems.iter().filter(|problem| {
            let exporter =
                problem.subject.cluster.as_deref().filter(|_| problem.subject.name == self.service);
            explains_errors(problem)
                && problem.concerns(self.service)
                && (exporter.is_none() || self.is_asked_for(exporter))
        })
    }
}

fn explains_errors(problem: &Problem) -> bool {
    let code = Code::ALL.iter().find(|code| code.as_str() == problem.code);
    match problem.severity {
        Severity::Error => true,
        Severity::Warning => code.is_some_and(|code| code.affects_traffic() && *code != Code::HighLatency),
        Severity::Notice => false,
    }
}

fn errors(row: &RequestRow) -> u64 {
    row.failures.saturating_add(row.refused)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    fn row(from: &str, failures: u64, refused: u64) -> RequestRow {
        let row = json!({
            "from_cluster": from, "to_cluster": "west", "requests": 600, "failures": failures, "refused": refused,
            "encrypted": true, "per_second": 10, "success_rate": 1, "p50_us": 0, "p99_us": 0,
        });
        from_value(row).unwrap()
    }

    /// A problem of shop/stock, which shop/front calls.
    fn problem(severity: &str) -> Problem {
        let problem = json!({
            "code": "high-error-rate", "severity": severity, "affects": "", "message": "", "next_step": "", "docs": "",
            "subject": {"kind": "service", "name": "shop/stock", "cluster": "north"}, "affected_services": ["shop/front"],
        });
        from_value(problem).unwrap()
    }

    fn passed() -> CallerEvidence<'static> {
        CallerEvidence { service: "shop/front", from: "east", passed_in: Some("west"), ..Default::default() }
    }

    #[test]
    fn callers_fail_if_their_own_errors_have_a_current_problem() {
        for (case, row, severity, expected) in [
            ("a canary fails", row("east", 60, 0), Some("error"), true),
            ("POSTs are denied", row("east", 0, 60), Some("warning"), true),
            ("the problem has ended", row("east", 300, 0), None, false),
            ("another cluster fails", row("south", 600, 0), Some("error"), false),
            ("isolated errors", row("east", 4, 0), Some("error"), false),
            ("only a notice", row("east", 60, 0), Some("notice"), false),
        ] {
            let problems = Vec::from_iter(severity.map(problem));
            let evidence = CallerEvidence { rows: &[row], problems: &problems, ..passed() };
            let verdict = evidence.judge();
            assert_eq!((verdict.callers_fail, verdict.problems.len()), (expected, expected.into()), "{case}");
            assert!(!CallerEvidence { to: Some("north"), ..evidence }.judge().callers_fail, "{case}");
        }
    }

    #[test]
    fn successful_requests_rule_an_intermittent_cause_out() {
        let causes = &[Cause { cluster: "west".to_owned(), intermittent: true, ..Cause::default() }];
        assert!(CallerEvidence { causes, ..passed() }.judge().callers_fail);
        assert!(!CallerEvidence { causes, rows: &[row("east", 0, 0)], ..passed() }.judge().callers_fail);
    }
}
