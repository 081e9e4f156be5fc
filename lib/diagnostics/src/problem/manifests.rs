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
use sealane_core::diagnostics::error_prefix::{
    EXPORT_REFUSED_PREFIX, IMPORT_NOT_READY_PREFIX, MANIFEST_DIRECTORY_SUBJECT, MANIFEST_ERROR_PREFIX,
    TOKEN_KEYS_PREFIX,
};
use sealane_core::diagnostics::findings::FindingKind;
use sealane_core::diagnostics::summary::{CallFailureReason, InvalidObjectReport};
use sealane_core::name::ServiceKey;
use sealane_core::state::Cluster;

/// Maximum number of a cluster's configuration errors that each get their own problem.
const MAX_PROBLEMS_PER_CLUSTER: usize = 10;

/// A configuration error that an agent reports.
struct AgentConfigError {
    code: Code,
    service: Option<ServiceKey>,
    /// The error message, which names the object and the cause.
    message: String,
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
        let mistakes = config_errors(context, observation);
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
        summary.invalid_objects.iter().find(|unread| unread.subject == MANIFEST_DIRECTORY_SUBJECT)?;
    Some(Problem {
        code: Code::ManifestInvalid,
        severity: ProblemSeverity::Warning,
        subject: AffectedObject::Cluster(name.clone()),
        since: None,
        affected_services: Default::default(),
        affects: format!("{name}: it ignores every change of its manifests until it can read them"),
        message: format!(
            "the agent of {name} cannot read its manifest directory: {}",
            quote_untrusted(&unread.why)
        ),
        next_step: format!(
            "make the directory readable for the agent of {name}: it then resumes automatically"
        ),
    })
}

/// One problem for all AccessPolicies whose keys an agent cannot fetch, unless its findings name them.
fn token_keys(cluster: &Cluster, observation: &ClusterObservation) -> Option<Problem> {
    let name = &cluster.name;
    let first = observation.error.lines().find_map(|line| line.strip_prefix(TOKEN_KEYS_PREFIX))?;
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
    let unread = summary.into_iter().flatten().filter(|unread| unread.subject != MANIFEST_DIRECTORY_SUBJECT);
    let unread = unread.filter(|unread| !unread.is_superseded).map(|unread| AgentConfigError {
        code: Code::ManifestInvalid,
        service: service_in(context, &unread.subject),
        message: format!("cannot use {}: {}", quote_untrusted(&unread.subject), quote_untrusted(&unread.why)),
    });
    let lines = observation
        .error
        .lines()
        .filter(|line| !line.starts_with(TOKEN_KEYS_PREFIX))
        .filter_map(|line| parse_error_line(line, summary));
    unread.chain(lines).collect()
}

/// Parses one line of an agent's error report into a configuration error. `None` if the agent's health summary already
/// reports the same error.
fn parse_error_line(line: &str, summary: Option<&[InvalidObjectReport]>) -> Option<AgentConfigError> {
    let invalid = |service: Option<ServiceKey>, message: String| {
        summary.is_none().then_some(AgentConfigError { code: Code::ManifestInvalid, service, message })
    };
    if let Some(why) = line.strip_prefix(MANIFEST_ERROR_PREFIX) {
        return invalid(None, format!("cannot use all manifests: {}", quote_untrusted(why)));
    }
    let about =
        line.split_once(": ").and_then(|(head, message)| Some((ServiceKey::parse(head).ok()?, message)));
    let Some((service, message)) = about else {
        let is_known = summary.is_some_and(|all| all.iter().any(|unread| line.contains(&unread.subject)));
        let is_rest = line.starts_with("and ") && line.ends_with(" more");
        let is_told = !line.is_empty() && !is_known && !is_rest;
        return is_told.then(|| AgentConfigError {
            code: if summary.is_some() { Code::ViewOutdated } else { Code::ManifestInvalid },
            service: None,
            message: format!("reports an error: {}", quote_untrusted(line)),
        });
    };
    if let Some(why) = message.strip_prefix(EXPORT_REFUSED_PREFIX) {
        let message =
            format!("cannot export {service}, because the servers refuse it: {}", quote_untrusted(why));
        return Some(AgentConfigError { code: Code::ExportRefused, service: Some(service), message });
    }
    if let Some(why) = message.strip_prefix(IMPORT_NOT_READY_PREFIX) {
        let message = format!("cannot create the import of {service}: {}", quote_untrusted(why));
        return Some(AgentConfigError { code: Code::ViewOutdated, service: Some(service), message });
    }
    let message = format!("cannot use an object of {service}: {}", quote_untrusted(message));
    invalid(Some(service), message)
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
    let (name, AgentConfigError { code, service, message }) = (&cluster.name, error);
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
    let (rest, next_step) = match code {
        Code::ExportRefused => (
            "other clusters cannot call the service in this cluster",
            format!("follow the message; `sealane clusters {name}` shows it in full"),
        ),
        Code::ViewOutdated => (
            "programs of this cluster do not get updates",
            format!("follow the message; `output` in the /status of the agent of {name} shows it in full"),
        ),
        _ if message.starts_with("cannot use AccessPolicy ") && !message.contains("last valid version") => (
            "connections to the pods or the Gateway that it protects are refused, unless it is in audit mode or a valid version stays in effect. \
             If it may hold a deny, no other policy can allow them",
            "correct the policy; `sealane validate -f FILE` names the line".to_owned(),
        ),
        _ if message.starts_with("cannot use EgressPolicy ") => (
            "an invalid policy allows no outside destination. If its document is rejected, only its last valid version applies",
            "correct the policy; `sealane validate -f FILE` names the line".to_owned(),
        ),
        // Only an agent that is too old for findings reports its routes here, and it does not say what proxies do.
        _ if message.contains("Route ") => (
            "the route does not apply as written",
            "correct the route in the cluster that has it; its status conditions have the details".to_owned(),
        ),
        _ => (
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
