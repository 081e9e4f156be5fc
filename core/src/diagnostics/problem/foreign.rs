//! Problems of foreign meshes, and of the services that call or admit them.

use super::context::DiagnosisContext;
use super::formatting::quote_untrusted;
use super::{AffectedObject, Code, Problem};
use crate::diagnostics::foreign::{ForeignKind, ForeignReport};
use crate::name::ClusterName;

pub(super) fn find(context: &DiagnosisContext<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (cluster, summary, _) in context.summaries() {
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

fn problem(cluster: &ClusterName, report: &ForeignReport) -> Option<Problem> {
    let (severity, kind, object) = (report.health.severity()?, report.kind.as_str(), &report.object);
    let service = AffectedObject::Service(object.clone(), Some(cluster.clone()));
    let (code, subject, affects) = match report.kind {
        ForeignKind::Mesh => (
            Code::ForeignMeshFailing,
            AffectedObject::Cluster(cluster.clone()),
            format!("calls between {cluster} and the foreign mesh {}", object.name),
        ),
        ForeignKind::Service => {
            (Code::ForeignServiceFailing, service, format!("calls to {object} from {cluster}"))
        }
        ForeignKind::Export => (Code::ForeignServiceFailing, service, format!("foreign callers of {object}")),
    };
    let next_step = match report.kind {
        ForeignKind::Mesh => "check the ForeignMesh and its bundle endpoint: `sealane mesh add` tests both",
        ForeignKind::Service => "change the ForeignService, or the object that the message names",
        ForeignKind::Export => {
            "correct `sealane.dev/foreign-callers`, or add the mesh with `sealane mesh add`"
        }
    };
    let message = format!("{kind} {object}: {}", quote_untrusted(&report.message));
    Some(Problem { code, severity, subject, since: None, affects, message, next_step: next_step.to_owned() })
}
