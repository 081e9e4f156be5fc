//! Problems with a cluster's configuration: invalid manifests and objects, exports that the servers refuse, and imports that
//! the agent cannot create.
//!
//! Agents report invalid objects in their summary. They report per-service errors in the text sent with the applied
//! revision, one `namespace/name: message` per line. Agents that send no summary report everything in that text.

use super::calls::FailureIndex;
use super::context::DiagnosisContext;
use super::exports::ExportSurvey;
use super::formatting::{join_nonempty, quote_untrusted};
use super::{AffectedObject, ClusterObservation, Code, Problem, ProblemSeverity};
use sealane_core::diagnostics::findings::FindingKind;
use sealane_core::diagnostics::report::{ErrorLine, ObjectReport, ReportEffect, ReportReason};
use sealane_core::diagnostics::summary::CallFailureReason;
use sealane_core::name::ServiceKey;
use sealane_core::state::Cluster;

/// Maximum number of a cluster's configuration errors that each get their own problem.
const MAX_PROBLEMS_PER_CLUSTER: usize = 10;

/// A configuration error that an agent reports.
struct AgentConfigError {
    impact: ErrorImpact,
    service: Option<ServiceKey>,
    /// The error message, which names the object and the cause.
    message: String,
}

/// What a configuration error does to traffic.
#[derive(Clone, Copy)]
enum ErrorImpact {
    ExportRefused,
    ViewOutdated,
    KindUnreadable,
    CallersRefused,
    EgressRefused,
    /// Only an agent that is too old for findings reports its routes as errors, and it does not say what proxies do.
    RouteNotApplied,
    PartIgnored,
}

impl ErrorImpact {
    fn of(report: &ObjectReport) -> Self {
        match report.object_kind() {
            _ if report.reason == ReportReason::KindUnreadable => Self::KindUnreadable,
            Some("AccessPolicy") if report.effect != ReportEffect::LastValidVersion => Self::CallersRefused,
            Some("EgressPolicy") => Self::EgressRefused,
            _ if report.is_about_routes() => Self::RouteNotApplied,
            _ => Self::PartIgnored,
        }
    }

    fn code(self) -> Code {
        match self {
            Self::ExportRefused => Code::ExportRefused,
            Self::ViewOutdated => Code::ViewOutdated,
            _ => Code::ManifestInvalid,
        }
    }
}

pub(super) fn find<'a>(
    context: &DiagnosisContext<'a>,
    calls: &mut FailureIndex<'a>,
    survey: &mut ExportSurvey<'a>,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (cluster, observation) in context.observations() {
        problems.extend(no_directory(cluster, observation));
        problems.extend(token_keys(cluster, observation));
        let mut mistakes = config_errors(context, observation);
        // The export's condition `Ready` is false too, but `policy-missing` says more.
        mistakes.retain(|error| {
            !matches!(error.impact, ErrorImpact::ExportRefused)
                || error
                    .service
                    .as_ref()
                    .is_none_or(|service| !context.lacks_required_policy(service, cluster.id))
        });
        let more = mistakes.len().saturating_sub(MAX_PROBLEMS_PER_CLUSTER);
        let first = mistakes.into_iter().take(MAX_PROBLEMS_PER_CLUSTER);
        problems.extend(first.map(|error| problem(calls, survey, cluster, error)));
        if more > 0 {
            problems.push(overflow_problem(cluster, more));
        }
    }
    problems
}

/// The problem for an agent that cannot read its manifest directory, and so sees no changes.
fn no_directory(cluster: &Cluster, observation: &ClusterObservation) -> Option<Problem> {
    let (name, (summary, _)) = (&cluster.name, observation.summary.as_ref()?);
    let unread =
        summary.invalid_objects.iter().find(|unread| unread.reason == ReportReason::DirectoryUnreadable)?;
    Some(Problem {
        code: Code::ManifestInvalid,
        severity: ProblemSeverity::Warning,
        subject: AffectedObject::Cluster(name.clone()),
        since: None,
        affected_services: Default::default(),
        affects: format!("{name}: it ignores every change of its manifests until it can read them"),
        message: format!(
            "the agent of {name} cannot read its manifest directory: {}",
            quote_untrusted(&unread.to_text().why)
        ),
        next_step: format!(
            "make the directory readable for the agent of {name}: it then resumes automatically"
        ),
    })
}

/// One problem for all AccessPolicies whose keys an agent cannot fetch, unless its findings name them.
fn token_keys(cluster: &Cluster, observation: &ClusterObservation) -> Option<Problem> {
    let name = &cluster.name;
    let first = ErrorLine::all(&observation.error).find_map(|line| match line {
        ErrorLine::TokenKeys(policy) => Some(policy),
        _ => None,
    })?;
    let mut findings = observation.summary.iter().flat_map(|(summary, _)| &summary.config_findings);
    if findings.any(|finding| finding.kind == FindingKind::KeysUnavailable) {
        return None;
    }
    Some(Problem {
        code: Code::AccessCheckUnavailable,
        severity: ProblemSeverity::Warning,
        subject: AffectedObject::Cluster(name.clone()),
        since: None,
        affected_services: Default::default(),
        affects: format!("{name}: the issuer's tokens get 503 once the proxies have no valid keys"),
        message: format!("the agent of {name} cannot fetch token keys for {}", quote_untrusted(first)),
        next_step: format!(
            "correct the policy or restore the issuer; `sealane clusters {name}` lists each policy"
        ),
    })
}

fn config_errors(context: &DiagnosisContext<'_>, observation: &ClusterObservation) -> Vec<AgentConfigError> {
    let summary = observation.summary.as_ref().map(|(summary, _)| summary.invalid_objects.as_slice());
    let is_error = |report: &&ObjectReport| {
        !matches!(report.reason, ReportReason::DirectoryUnreadable | ReportReason::RouteConditionsFail)
    };
    let reports = summary.into_iter().flatten().filter(is_error).map(|report| {
        let text = report.to_text();
        AgentConfigError {
            impact: ErrorImpact::of(report),
            service: service_in(context, &report.object),
            message: format!("cannot use {}: {}", quote_untrusted(&text.subject), quote_untrusted(&text.why)),
        }
    });
    reports.chain(ErrorLine::all(&observation.error).filter_map(|line| line_error(line, summary))).collect()
}

/// The configuration error in one line of an agent's error report. `None` if the agent's summary reports the same error.
fn line_error(line: ErrorLine<'_>, summary: Option<&[ObjectReport]>) -> Option<AgentConfigError> {
    let is_reported = |line: &str| summary.into_iter().flatten().any(|report| line.contains(&report.object));
    let (impact, what, why, service) = match line {
        ErrorLine::TokenKeys(_) | ErrorLine::Omitted => return None,
        ErrorLine::Manifest(_) | ErrorLine::InvalidObject(..) if summary.is_some() => return None,
        ErrorLine::Other(line) if is_reported(line) => return None,
        ErrorLine::Manifest(why) => {
            (ErrorImpact::PartIgnored, "cannot use all manifests".to_owned(), why, None)
        }
        ErrorLine::InvalidObject(service, why) => {
            (ErrorImpact::PartIgnored, format!("cannot use an object of {service}"), why, Some(service))
        }
        ErrorLine::ExportRefused(service, why) => {
            let what = format!("cannot export {service}, because the servers refuse it");
            (ErrorImpact::ExportRefused, what, why, Some(service))
        }
        ErrorLine::ImportNotReady(service, why) => {
            (ErrorImpact::ViewOutdated, format!("cannot create the import of {service}"), why, Some(service))
        }
        ErrorLine::Other(line) => {
            let impact = if summary.is_some() { ErrorImpact::ViewOutdated } else { ErrorImpact::PartIgnored };
            (impact, "reports an error".to_owned(), line, None)
        }
    };
    Some(AgentConfigError { impact, service, message: format!("{what}: {}", quote_untrusted(why)) })
}

/// Finds the exported service that an error text mentions.
fn service_in(context: &DiagnosisContext<'_>, text: &str) -> Option<ServiceKey> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '/');
    let mut services = words.filter_map(|word| ServiceKey::parse(word).ok());
    services.find(|service| context.facts.state.shards_of(service).next().is_some())
}

fn problem<'a>(
    calls: &mut FailureIndex<'a>,
    survey: &mut ExportSurvey<'a>,
    cluster: &Cluster,
    error: AgentConfigError,
) -> Problem {
    let (name, AgentConfigError { impact, service, message }) = (&cluster.name, error);
    let code = impact.code();
    let (mut impact_text, mut without, mut since) = (String::new(), String::new(), None);
    if let Some(service) = &service {
        let impact = calls.take_of(service, |call| {
            let is_own = code != Code::ViewOutdated || call.reporter == name;
            is_own
                && matches!(
                    call.failure.reason,
                    CallFailureReason::NoHealthyUpstream | CallFailureReason::PeerRefused
                )
        });
        (impact_text, since) = (impact.describe(), impact.since);
        if code != Code::ViewOutdated && survey.explains(service, cluster.id) {
            without = format!("{service}: no cluster serves it");
        }
    }
    // An error that affects no service may be minor, so it is only a warning.
    let is_lost = code != Code::ManifestInvalid && service.is_some();
    let affects_callers = is_lost || !impact_text.is_empty() || !without.is_empty();
    let (rest, next_step) = match impact {
        ErrorImpact::ExportRefused => (
            "other clusters cannot call the service in this cluster",
            format!("follow the message; `sealane clusters {name}` shows it in full"),
        ),
        ErrorImpact::ViewOutdated => (
            "programs of this cluster do not get updates",
            format!("follow the message; `output` in the /status of the agent of {name} shows it in full"),
        ),
        ErrorImpact::KindUnreadable => (
            "changes of these objects do not take effect",
            format!(
                "grant the named right, or repair the CRD or the API server: the agent of {name} retries automatically"
            ),
        ),
        ErrorImpact::CallersRefused => (
            "connections to the pods or the Gateway that it protects are refused, unless it is in audit mode or a valid version stays in effect. \
             If it may hold a deny, no other policy can allow them",
            "correct the policy; `sealane validate -f FILE` names the line".to_owned(),
        ),
        ErrorImpact::EgressRefused => (
            "an invalid policy allows no outside destination. If its document is rejected, only its last valid version applies",
            "correct the policy; `sealane validate -f FILE` names the line".to_owned(),
        ),
        ErrorImpact::RouteNotApplied => (
            "the route does not apply as written",
            "correct the route in the cluster that has it; its status conditions have the details".to_owned(),
        ),
        ErrorImpact::PartIgnored => (
            "the invalid part is ignored, or the last valid version stays in effect",
            format!(
                "correct it: the agent of {name} reloads it automatically. Its /status lists each invalid \
                 field under `source`"
            ),
        ),
    };
    Problem {
        code,
        severity: if affects_callers { ProblemSeverity::Error } else { ProblemSeverity::Warning },
        subject: service.map_or_else(
            || AffectedObject::Cluster(name.clone()),
            |service| AffectedObject::Service(service, Some(name.clone())),
        ),
        since,
        affected_services: Default::default(),
        affects: join_nonempty([impact_text, without, rest.to_owned()]),
        message: format!("the agent of {name} {message}"),
        next_step,
    }
}

fn overflow_problem(cluster: &Cluster, more: usize) -> Problem {
    let name = &cluster.name;
    Problem {
        code: Code::ManifestInvalid,
        severity: ProblemSeverity::Warning,
        subject: AffectedObject::Cluster(name.clone()),
        since: None,
        affected_services: Default::default(),
        affects: format!(
            "{name}: the invalid parts of these objects are ignored, or their last valid versions stay in effect"
        ),
        message: format!("the agent of {name} reports more errors: {more}"),
        next_step: format!("run `sealane clusters {name}` to list them"),
    }
}
