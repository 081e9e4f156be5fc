//! `/problems`: the federation's current problems, from the state and all servers' observations.
//!
//! What is a problem is decided in [`sealane_core::diagnostics::problem`]. Here are its facts, and since when it was seen.

mod gauges;

use super::{Json, Reading, Who, openapi};
use crate::context::Serving;
use crate::identity::expiry;
use crate::metrics::Watched;
use crate::summaries::Collected;
use crate::summaries::problem_cache::Latest;
use sealane_api as api;
use sealane_core::diagnostics::history::Roll;
use sealane_core::diagnostics::problem::{Certificates, Facts, Problem, Severity, Subject, find};
use sealane_core::state::State;
use sealane_core::time::Millis;
use sealane_trust::clock::{self, rfc3339};
use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::MissedTickBehavior;

/// How often a server runs the diagnosis on its own, for its metrics and to date problems.
const LOOK: Duration = Duration::from_secs(5);
/// A synchronized clock is within this of the others, including network delay.
pub(super) const CLOCK_OFF_MS: u64 = 10_000;

/// An administrator's name and certificate expiry.
type Administrator = (String, Millis);

/// The current problems, worst first. The result is cached for at most a second.
///
/// `administrator` is the caller's name and certificate expiry.
pub(crate) async fn all(serving: &Serving, administrator: Option<Administrator>) -> Vec<Problem> {
    found(serving, administrator).await.0
}

/// The current problems, with the observations they came from.
pub(super) async fn found(
    serving: &Serving,
    administrator: Option<Administrator>,
) -> (Vec<Problem>, Arc<Collected>) {
    let collected = serving.summaries.collect().await;
    let mut problems = common(serving, &collected).await;
    if let Some(own) = administrator.and_then(|administrator| own(serving, &collected, administrator)) {
        let place = problems.partition_point(|problem| problem.severity >= own.severity);
        problems.insert(place, own);
    }
    (problems, collected)
}

/// The problems common to all callers. One caller runs the diagnosis while the others wait.
async fn common(serving: &Serving, collected: &Arc<Collected>) -> Vec<Problem> {
    let mut latest = serving.found.latest.lock().await;
    if Arc::ptr_eq(&latest.from, collected) {
        return latest.problems.clone();
    }
    let (looking, from) = (serving.clone(), collected.clone());
    // Use a blocking thread, because there may be many services and clusters.
    let problems = match tokio::task::spawn_blocking(move || look(&looking, &from)).await {
        Ok(problems) => problems,
        // Propagate a panic: reporting no problems would be worse than no response.
        Err(error) => match error.try_into_panic() {
            Ok(panic) => resume_unwind(panic),
            // The task was cancelled because the process is exiting.
            Err(_) => std::future::pending().await,
        },
    };
    *latest = Latest { from: collected.clone(), problems: problems.clone() };
    problems
}

fn look(serving: &Serving, collected: &Collected) -> Vec<Problem> {
    let (state, raft) = (serving.state(), serving.replica.status().borrow().clone());
    let now = now(serving, clock_off(serving, collected));
    let ago = |at: Instant| Millis(now.0.saturating_sub(clock::millis(at.elapsed())));
    let facts = Facts {
        state: &state,
        now,
        has_leader: raft.leader.is_some(),
        suspected: serving.leasing.suspected().map(ago),
        servers: collected.servers.clone(),
        clusters: collected.clusters.clone(),
        administrator: None,
        certificates: expiry::ends_of(&serving.pki, &state, &collected.servers),
    };
    let mut problems = find(&facts);
    serving.found.since().look(Instant::now(), now, &mut problems);
    problems
}

/// The problem with the caller's own certificate, shown only to that caller.
fn own(serving: &Serving, collected: &Collected, administrator: Administrator) -> Option<Problem> {
    let (nothing, now) = (State::empty(), now(serving, clock_off(serving, collected)));
    let facts = Facts {
        state: &nothing,
        now,
        has_leader: true,
        suspected: None,
        servers: BTreeMap::new(),
        clusters: BTreeMap::new(),
        administrator: Some(administrator),
        certificates: Certificates::default(),
    };
    let mut problems = find(&facts);
    serving.found.since().fill(Instant::now(), now, &mut problems);
    problems.pop()
}

/// How far this server's clock is ahead of the others'.
pub(super) fn clock_off(serving: &Serving, collected: &Collected) -> Option<i64> {
    collected.servers.get(&serving.id)?.health.as_ref()?.clock_ms
}

/// The time agreed among the servers.
fn now(serving: &Serving, off: Option<i64>) -> Millis {
    let own = || {
        let (own, off) = (clock::now(), off.unwrap_or(0));
        if off > 0 { Millis(own.0.saturating_sub(off.unsigned_abs())) } else { own.plus(off.unsigned_abs()) }
    };
    serving.writer.clock().common().unwrap_or_else(own)
}

/// Runs the diagnosis every five seconds, for the metrics, the history and the problems' start times.
pub(crate) async fn keep_looking(serving: Serving) {
    let mut looks = tokio::time::interval(LOOK);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut roll = Roll::default();
    loop {
        looks.tick().await;
        let (problems, collected) = found(&serving, None).await;
        // A server that has never seen a leader has no agreed time, and cannot tell whether it is the one that is cut off.
        if serving.writer.clock().is_agreed() {
            serving.observe(roll.call(&collected.servers, &collected.silent));
        }
        let looking = serving.clone();
        let watched = tokio::task::spawn_blocking(move || {
            Watched::of(looking.id, &looking.state(), &problems, &collected)
        });
        match watched.await {
            Ok(watched) => serving.metrics.watched(watched),
            Err(error) => tracing::error!(%error, "cannot count the federation's problems"),
        }
    }
}

/// Lists the federation's problems, most severe first.
#[utoipa::path(get, path = "/api/v1/problems", params(openapi::Consistent),
    responses((status = 200, body = api::Problems), (status = "4XX", body = api::ApiError),
              (status = 503, body = api::ApiError)))]
pub(super) async fn problems(who: Who, reading: Reading) -> Json<api::Problems> {
    let (problems, collected) = found(&reading.serving, who.certificate()).await;
    Json(api::Problems {
        freshness: reading.freshness,
        problems: problems.iter().map(told).collect(),
        unanswered: unanswered(&collected),
    })
}

pub(super) fn unanswered(collected: &Collected) -> Vec<u64> {
    collected.silent.iter().map(|id| id.0).collect()
}

/// Converts a problem for the API.
pub(crate) fn told(problem: &Problem) -> api::Problem {
    api::Problem {
        code: problem.code.to_string(),
        severity: match problem.severity {
            Severity::Notice => api::Severity::Notice,
            Severity::Warning => api::Severity::Warning,
            Severity::Error => api::Severity::Error,
        },
        subject: subject(&problem.subject),
        since: problem.since.map(rfc3339),
        affects: problem.affects.clone(),
        message: problem.message.clone(),
        next_step: problem.next_step.clone(),
        docs: format!("/ui/problems/{}", problem.code),
    }
}

fn subject(subject: &Subject) -> api::ProblemSubject {
    let (kind, name, cluster) = subject.parts();
    api::ProblemSubject { kind: kind.to_owned(), name, cluster: cluster.map(ToString::to_string) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::diagnostics::problem::Code;
    use sealane_core::name::ClusterName;

    #[test]
    fn a_problem_is_told_with_its_code_its_subject_and_where_it_is_explained() {
        let problem = Problem {
            code: Code::ProxyOutdated,
            severity: Severity::Warning,
            subject: Subject::Pod(ClusterName::parse("west").unwrap(), "shop/cart-1".to_owned()),
            since: Some(Millis(1_795_219_200_000)),
            affects: "calls".to_owned(),
            message: "it is lost".to_owned(),
            next_step: "look".to_owned(),
        };
        let said = serde_json::to_value(told(&problem)).unwrap();
        let expected = serde_json::json!({
            "code": "proxy-outdated",
            "severity": "warning",
            "subject": {"kind": "pod", "name": "shop/cart-1", "cluster": "west"},
            "since": "2026-11-21T00:00:00Z",
            "affects": "calls",
            "message": "it is lost",
            "next_step": "look",
            "docs": "/ui/problems/proxy-outdated",
        });
        assert_eq!(said, expected);
    }
}
