//! Problems with a cluster's configuration: invalid manifests and objects, exports that the servers refuse, and imports that
//! the agent cannot create.
//!
//! Agents report invalid objects in their summary. They report per-service errors in the text sent with the applied
//! revision, one `namespace/name: message` per line. Agents that send no summary report everything in that text.

use super::calls::Calls;
use super::context::Scene;
use super::exports::Survey;
use super::formatting::{joined, told};
use super::{Code, Problem, Seen, Severity, Subject};
use crate::diagnostics::summary::{Reason, Unread};
use crate::name::ServiceKey;
use crate::state::Cluster;

/// The prefix of an agent's message about an import that is not ready for a reason local to its cluster.
pub const NOT_READY: &str = "the import is not ready: ";
/// The prefix of an agent's message about an export that the servers refused.
pub const REFUSED: &str = "the federation refuses the export: ";
/// The prefix of an agent's message about unreadable manifests.
pub const UNREAD: &str = "manifests: ";

/// The subject that an agent reports while it cannot read its manifest directory at all.
pub const DIRECTORY: &str = "manifests";

/// Maximum number of a cluster's configuration errors that each get their own problem.
const EACH: usize = 10;

/// A configuration error that an agent reports.
struct Mistake {
    code: Code,
    service: Option<ServiceKey>,
    /// The object and the cause.
    said: String,
}

pub(super) fn find<'a>(scene: &Scene<'a>, calls: &mut Calls<'a>, survey: &mut Survey<'a>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (cluster, seen) in scene.heard() {
        problems.extend(no_directory(cluster, seen));
        let mistakes = mistakes(scene, seen);
        let more = mistakes.len().saturating_sub(EACH);
        let first = mistakes.into_iter().take(EACH);
        problems.extend(first.map(|mistake| problem(calls, survey, cluster, mistake)));
        if more > 0 {
            problems.push(others(cluster, more));
        }
    }
    problems
}

/// An agent that cannot read its manifest directory sees no changes.
fn no_directory(cluster: &Cluster, seen: &Seen) -> Option<Problem> {
    let (name, (summary, _)) = (&cluster.name, seen.summary.as_ref()?);
    let unread = summary.unread.iter().find(|unread| unread.subject == DIRECTORY)?;
    Some(Problem {
        code: Code::ManifestInvalid,
        severity: Severity::Warning,
        subject: Subject::Cluster(name.clone()),
        since: None,
        affects: format!("{name}: it ignores every change of its manifests until it can read them"),
        message: format!("the agent of {name} cannot read its manifest directory: {}", told(&unread.why)),
        next_step: format!(
            "make the directory readable for the agent of {name}: it then resumes automatically"
        ),
    })
}

fn mistakes(scene: &Scene<'_>, seen: &Seen) -> Vec<Mistake> {
    let summary = seen.summary.as_ref().map(|(summary, _)| summary.unread.as_slice());
    let unread = summary.into_iter().flatten().filter(|unread| unread.subject != DIRECTORY);
    let unread = unread.map(|unread| Mistake {
        code: Code::ManifestInvalid,
        service: service_in(scene, &unread.subject),
        said: format!("cannot use {}: {}", told(&unread.subject), told(&unread.why)),
    });
    let lines = seen.error.lines().filter_map(|line| mistake(line, summary));
    unread.chain(lines).collect()
}

/// Parses a line of an agent's error text. `None` if its summary has the same error.
fn mistake(line: &str, summary: Option<&[Unread]>) -> Option<Mistake> {
    let invalid = |service: Option<ServiceKey>, said: String| {
        summary.is_none().then_some(Mistake { code: Code::ManifestInvalid, service, said })
    };
    if let Some(why) = line.strip_prefix(UNREAD) {
        return invalid(None, format!("cannot use all manifests: {}", told(why)));
    }
    let about = line.split_once(": ").and_then(|(head, said)| Some((ServiceKey::parse(head).ok()?, said)));
    let Some((service, said)) = about else {
        let is_known = summary.is_some_and(|all| all.iter().any(|unread| line.contains(&unread.subject)));
        let is_rest = line.starts_with("and ") && line.ends_with(" more");
        let is_told = !line.is_empty() && !is_known && !is_rest;
        return is_told.then(|| Mistake {
            code: if summary.is_some() { Code::ViewOutdated } else { Code::ManifestInvalid },
            service: None,
            said: format!("reports an error: {}", told(line)),
        });
    };
    if let Some(why) = said.strip_prefix(REFUSED) {
        let said = format!("cannot export {service}, because the servers refuse it: {}", told(why));
        return Some(Mistake { code: Code::ExportRefused, service: Some(service), said });
    }
    if let Some(why) = said.strip_prefix(NOT_READY) {
        let said = format!("cannot create the import of {service}: {}", told(why));
        return Some(Mistake { code: Code::ViewOutdated, service: Some(service), said });
    }
    let said = format!("cannot use an object of {service}: {}", told(said));
    invalid(Some(service), said)
}

/// Finds the exported service that an error text mentions.
fn service_in(scene: &Scene<'_>, text: &str) -> Option<ServiceKey> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '/');
    let mut services = words.filter_map(|word| ServiceKey::parse(word).ok());
    services.find(|service| scene.facts.state.shards_of(service).next().is_some())
}

fn problem<'a>(
    calls: &mut Calls<'a>,
    survey: &mut Survey<'a>,
    cluster: &Cluster,
    mistake: Mistake,
) -> Problem {
    let (name, Mistake { code, service, said }) = (&cluster.name, mistake);
    let (mut felt, mut without, mut since) = (String::new(), String::new(), None);
    if let Some(service) = &service {
        let hit = calls.take_of(service, |call| {
            let is_own = code != Code::ViewOutdated || call.by == name;
            is_own && matches!(call.failure.reason, Reason::NowhereToGo | Reason::FarEnd)
        });
        (felt, since) = (hit.sentence(), hit.since);
        if code != Code::ViewOutdated && survey.explains(service, cluster.id) {
            without = format!("{service}: no cluster serves it");
        }
    }
    // An error that affects no service may be minor.
    let is_lost = code != Code::ManifestInvalid && service.is_some();
    let is_felt = is_lost || !felt.is_empty() || !without.is_empty();
    let (rest, next_step) = match code {
        Code::ExportRefused => (
            "other clusters cannot call the service in this cluster",
            format!("follow the message; `sealane clusters {name}` shows it in full"),
        ),
        Code::ViewOutdated => (
            "programs of this cluster do not get updates",
            format!("follow the message; `output` in the /status of the agent of {name} shows it in full"),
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
        severity: if is_felt { Severity::Error } else { Severity::Warning },
        subject: service.map_or_else(
            || Subject::Cluster(name.clone()),
            |service| Subject::Service(service, Some(name.clone())),
        ),
        since,
        affects: joined([felt, without, rest.to_owned()]),
        message: format!("the agent of {name} {said}"),
        next_step,
    }
}

fn others(cluster: &Cluster, more: usize) -> Problem {
    let name = &cluster.name;
    Problem {
        code: Code::ManifestInvalid,
        severity: Severity::Warning,
        subject: Subject::Cluster(name.clone()),
        since: None,
        affects: format!(
            "{name}: the invalid parts of these objects are ignored, or their last valid versions stay in effect"
        ),
        message: format!("the agent of {name} reports more errors: {more}"),
        next_step: format!("run `sealane clusters {name}` to list them"),
    }
}
