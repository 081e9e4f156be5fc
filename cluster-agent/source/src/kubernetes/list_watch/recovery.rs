//! Classifies a failed list or watch, and decides what follows and when. No I/O.

use kube::core::Status;
use sealane_agent_k8s::describe_api_error;
use sealane_core::kind::Kind;
use sealane_runtime::backoff::Backoff;
use sealane_runtime::error_text::error_chain;
use std::time::Duration;

/// The backoff range after an error response.
const INITIAL_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// The maximum backoff while the API server is unreachable. It is short, because such retries put no load on the server and
/// changes are waiting.
const MAX_UNREACHABLE_BACKOFF: Duration = Duration::from_secs(1);
/// The longest `Retry-After` that the agent follows. An API server asks for at most about half a minute.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(300);
/// The range of the interval at which the agent looks for an optional kind that it cannot read.
const INITIAL_PROBE_INTERVAL: Duration = Duration::from_secs(2);
const MAX_PROBE_INTERVAL: Duration = Duration::from_secs(15);

/// The phase in which a failure occurred.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListWatchPhase {
    /// A streaming list.
    Streaming,
    /// A paginated list.
    Paging,
    /// Starting a watch.
    StartingWatch,
    /// The kind is being watched.
    Watching,
}

/// The cause of a list or watch failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ListWatchError {
    /// The resource version has expired (410), or is ahead of the server after a restore from a backup.
    Expired,
    /// The API server does not serve this resource.
    NotFound,
    /// The server does not support streaming lists.
    Unsupported,
    /// The agent lacks permission.
    Forbidden(String),
    /// The server is unreachable, or the response broke off.
    Unreachable(String),
    /// An error response that says when to retry, such as 429.
    RetryAfter(Duration, String),
    /// Any other error response.
    Other(String),
}

/// Whether to relist or to resume the watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecoveryAction {
    List,
    Resume,
}

/// How to recover from a list or watch failure: whether to relist or resume, switch to pagination, try the next API path,
/// and report the failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecoveryPlan {
    pub(super) next: RecoveryAction,
    pub(super) use_paging: bool,
    pub(super) next_path: bool,
    pub(super) report: bool,
}

pub(super) fn plan_recovery(at: ListWatchPhase, failure: &ListWatchError) -> RecoveryPlan {
    let answer = |next, report| RecoveryPlan { next, use_paging: false, next_path: false, report };
    let next = if matches!(at, ListWatchPhase::Streaming | ListWatchPhase::Paging) {
        RecoveryAction::List
    } else {
        RecoveryAction::Resume
    };
    match failure {
        ListWatchError::Expired => answer(RecoveryAction::List, at == ListWatchPhase::Paging),
        // List again at the kind's next API path (another version). An incomplete list deletes nothing.
        ListWatchError::NotFound => RecoveryPlan { next_path: true, ..answer(RecoveryAction::List, true) },
        ListWatchError::Unsupported if at == ListWatchPhase::Streaming => {
            RecoveryPlan { use_paging: true, ..answer(RecoveryAction::List, false) }
        }
        ListWatchError::Unsupported | ListWatchError::Forbidden(_) => answer(next, true),
        // Fall back to pagination: a streaming list that broke off may have been too long for one request.
        ListWatchError::Unreachable(_) | ListWatchError::RetryAfter(..) | ListWatchError::Other(_)
            if at == ListWatchPhase::Streaming =>
        {
            RecoveryPlan { use_paging: true, ..answer(RecoveryAction::List, true) }
        }
        // Report a failure to reconnect, but not a dropped connection.
        ListWatchError::Unreachable(_) | ListWatchError::RetryAfter(..) | ListWatchError::Other(_) => {
            answer(next, at != ListWatchPhase::Watching)
        }
    }
}

impl ListWatchError {
    pub(super) fn of(error: &kube::Error) -> ListWatchError {
        match error {
            kube::Error::Api(status) => ListWatchError::of_status(status),
            other => ListWatchError::Unreachable(error_chain(other)),
        }
    }

    pub(super) fn of_status(status: &Status) -> ListWatchError {
        let causes = status.details.iter().flat_map(|d| &d.causes);
        let behind = causes.into_iter().any(|c| c.reason == "ResourceVersionTooLarge");
        let retry_after = status.details.as_ref().map_or(0, |details| details.retry_after_seconds);
        match status.code {
            410 => ListWatchError::Expired,
            _ if behind => ListWatchError::Expired,
            404 => ListWatchError::NotFound,
            400 | 422 => ListWatchError::Unsupported,
            403 => ListWatchError::Forbidden(status.message.clone()),
            401 => ListWatchError::Other(describe_api_error(&kube::Error::Api(Box::new(status.clone())))),
            code if retry_after > 0 => ListWatchError::RetryAfter(
                Duration::from_secs(retry_after.into()).min(MAX_RETRY_AFTER),
                format!("{code}: {}", status.message),
            ),
            code => ListWatchError::Other(format!("{code}: {}", status.message)),
        }
    }

    pub(super) fn message(&self, kind: Kind, at: ListWatchPhase) -> String {
        let verb = match at {
            ListWatchPhase::Streaming | ListWatchPhase::Paging => "list",
            ListWatchPhase::StartingWatch | ListWatchPhase::Watching => "watch",
        };
        match self {
            ListWatchError::Expired => {
                "cannot list: the objects change faster than the API server lists them".to_owned()
            }
            ListWatchError::NotFound if kind == Kind::ServiceExport => {
                "the API server serves neither v1beta1 nor v1alpha1: install the CRDs (chart sealane-crds)"
                    .to_owned()
            }
            ListWatchError::NotFound => "the API server does not serve it".to_owned(),
            ListWatchError::Unsupported => format!("cannot {verb}: the API server refuses the request"),
            ListWatchError::Forbidden(detail) => {
                format!(
                    "this agent may not {verb} {} (its role needs list and watch): {detail}",
                    kind.resource()
                )
            }
            ListWatchError::Unreachable(detail)
            | ListWatchError::RetryAfter(_, detail)
            | ListWatchError::Other(detail) => {
                format!("cannot {verb}: {detail}")
            }
        }
    }
}

/// Separate backoffs for error responses and for an unreachable server.
pub(super) struct ListWatchBackoffs {
    pub(super) refused: Backoff,
    unreachable: Backoff,
    pub(super) absent: Backoff,
}

impl Default for ListWatchBackoffs {
    fn default() -> Self {
        ListWatchBackoffs {
            refused: Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF),
            unreachable: Backoff::new(INITIAL_BACKOFF, MAX_UNREACHABLE_BACKOFF),
            absent: Backoff::new(INITIAL_PROBE_INTERVAL, MAX_PROBE_INTERVAL),
        }
    }
}

impl ListWatchBackoffs {
    pub(super) fn after(&mut self, failure: &ListWatchError) -> Duration {
        match failure {
            ListWatchError::Unreachable(_) => self.unreachable.next_delay(),
            ListWatchError::RetryAfter(delay, _) => *delay + self.refused.next_delay(),
            _ => self.refused.next_delay(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(code: u16, cause: &str) -> Status {
        let status = serde_json::json!({
            "code": code, "message": "said", "details": {"causes": [{"reason": cause}]},
        });
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn errors_are_classified() {
        let other = |code: u16| ListWatchError::Other(format!("{code}: said"));
        let cases = [
            (status(410, ""), ListWatchError::Expired),
            (status(504, "ResourceVersionTooLarge"), ListWatchError::Expired),
            (status(504, ""), other(504)),
            (status(404, ""), ListWatchError::NotFound),
            (status(422, ""), ListWatchError::Unsupported),
            (status(403, ""), ListWatchError::Forbidden("said".to_owned())),
            (status(429, ""), other(429)),
        ];
        for (status, expected) in cases {
            assert_eq!(ListWatchError::of_status(&status), expected);
        }
    }

    #[test]
    fn recovery_plan_per_phase_and_error() {
        let plain = |next, report| RecoveryPlan { next, use_paging: false, next_path: false, report };
        let other = ListWatchError::Other(String::new());
        let forbidden = ListWatchError::Forbidden(String::new());
        let cases = [
            // After a watch expires, the kind is listed again and no failure is reported.
            (ListWatchPhase::Watching, &ListWatchError::Expired, plain(RecoveryAction::List, false)),
            (ListWatchPhase::StartingWatch, &ListWatchError::Expired, plain(RecoveryAction::List, false)),
            // After a broken connection, the watch resumes at its last resource version. Only a failure to resume is
            // reported.
            (ListWatchPhase::Watching, &other, plain(RecoveryAction::Resume, false)),
            (ListWatchPhase::StartingWatch, &other, plain(RecoveryAction::Resume, true)),
            (ListWatchPhase::Paging, &other, plain(RecoveryAction::List, true)),
            (
                ListWatchPhase::Streaming,
                &other,
                RecoveryPlan { use_paging: true, ..plain(RecoveryAction::List, true) },
            ),
            (
                ListWatchPhase::Streaming,
                &ListWatchError::Unsupported,
                RecoveryPlan { use_paging: true, ..plain(RecoveryAction::List, false) },
            ),
            (ListWatchPhase::StartingWatch, &forbidden, plain(RecoveryAction::Resume, true)),
            (ListWatchPhase::Streaming, &forbidden, plain(RecoveryAction::List, true)),
            (
                ListWatchPhase::Streaming,
                &ListWatchError::NotFound,
                RecoveryPlan { next_path: true, ..plain(RecoveryAction::List, true) },
            ),
        ];
        for (at, failure, expected) in cases {
            assert_eq!(plan_recovery(at, failure), expected, "{at:?} {failure:?}");
        }
    }

    #[test]
    fn unreachable_server_is_retried_within_a_second_with_backoff() {
        let mut waits = ListWatchBackoffs::default();
        let away: Vec<Duration> =
            (0..60).map(|_| waits.after(&ListWatchError::Unreachable(String::new()))).collect();
        assert!(away.iter().all(|wait| *wait <= MAX_UNREACHABLE_BACKOFF), "{away:?}");
        assert!(away[10..].iter().any(|wait| *wait > MAX_UNREACHABLE_BACKOFF / 2), "{away:?}");
        let refused: Vec<Duration> =
            (0..60).map(|_| waits.after(&ListWatchError::Other(String::new()))).collect();
        assert!(
            refused[0] <= INITIAL_BACKOFF && refused[10..].iter().any(|wait| *wait > MAX_UNREACHABLE_BACKOFF),
            "{refused:?}"
        );
    }

    #[test]
    fn a_refusal_names_resource_and_verb() {
        let detail =
            ListWatchError::Forbidden("no".to_owned()).message(Kind::Pod, ListWatchPhase::StartingWatch);
        assert_eq!(detail, "this agent may not watch pods (its role needs list and watch): no");
    }
}
