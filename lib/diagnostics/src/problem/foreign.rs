//! Problems of foreign meshes, and of the services that call or admit them.

use super::calls::FailureIndex;
use super::context::DiagnosisContext;
use super::formatting::quote_untrusted;
use super::{AffectedObject, Code, Problem, ProblemSeverity};
use sealane_core::diagnostics::foreign::{ForeignHealth, ForeignKind, ForeignReport};
use sealane_core::diagnostics::summary::CallFailureReason;
use sealane_core::name::{ClusterName, ServiceKey};

pub(super) fn find(context: &DiagnosisContext<'_>, calls: &mut FailureIndex<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (cluster, summary, _) in context.summaries() {
        // An unusable ForeignService explains why its callers have no upstream.
        let unusable =
            |report: &&ForeignReport| report.kind == ForeignKind::Service && !report.health.is_usable();
        for report in summary.foreign.iter().filter(unusable) {
            calls.take_of(&report.object, |call| {
                *call.reporter == cluster.name && call.failure.reason == CallFailureReason::NoHealthyUpstream
            });
        }
        let meshes = || summary.foreign.iter().filter(|report| report.kind == ForeignKind::Mesh);
        // An unusable mesh is the root cause for the services that name it.
        let is_consequence = |report: &ForeignReport| {
            report.kind != ForeignKind::Mesh
                && meshes()
                    .any(|mesh| mesh.mesh.is_some() && mesh.mesh == report.mesh && !mesh.health.is_usable())
        };
        let causes = summary.foreign.iter().filter(|report| !is_consequence(report));
        problems.extend(causes.filter_map(|report| problem(&cluster.name, report)));
    }
    problems
}

/// Whether a cluster reports this object.
pub(super) fn has_report(
    context: &DiagnosisContext<'_>,
    cluster: &ClusterName,
    kind: ForeignKind,
    object: &ServiceKey,
) -> bool {
    let own = context.summaries().filter(|(reporter, ..)| reporter.name == *cluster);
    own.flat_map(|(_, summary, _)| &summary.foreign)
        .any(|report| report.kind == kind && report.object == *object)
}

/// The severity of the problem, if there is one.
fn severity(health: ForeignHealth) -> Option<ProblemSeverity> {
    match health {
        ForeignHealth::Ready => None,
        ForeignHealth::Degraded => Some(ProblemSeverity::Warning),
        ForeignHealth::Untrusted | ForeignHealth::NotAccepted => Some(ProblemSeverity::Error),
    }
}

fn problem(cluster: &ClusterName, report: &ForeignReport) -> Option<Problem> {
    let (severity, kind, object) = (severity(report.health)?, report.kind.as_str(), &report.object);
    let service = AffectedObject::Service(object.clone(), Some(cluster.clone()));
    let (code, subject, affects) = match report.kind {
        ForeignKind::Mesh => (
            Code::ForeignMeshFailing,
            AffectedObject::Cluster(cluster.clone()),
            format!("connections between {cluster} and the foreign mesh {}", object.name),
        ),
        ForeignKind::Service => {
            (Code::ForeignServiceFailing, service, format!("connections to {object} from {cluster}"))
        }
        ForeignKind::Export => (Code::ForeignServiceFailing, service, format!("foreign callers of {object}")),
    };
    let next_step = match report.kind {
        ForeignKind::Mesh => {
            "run `sealane mesh add` with the mesh's current roots: it tests the endpoint, and writes the object anew"
        }
        ForeignKind::Service => "change the ForeignService, or the object that the message names",
        ForeignKind::Export => {
            "correct `sealane.dev/foreign-callers`, or add the mesh with `sealane mesh add`"
        }
    };
    let message = format!("{kind} {object}: {}", quote_untrusted(&report.message));
    Some(Problem {
        code,
        severity,
        subject,
        since: None,
        affected_services: Default::default(),
        affects,
        message,
        next_step: next_step.to_owned(),
    })
}
