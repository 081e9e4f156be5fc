//! Selects the agents' reports on foreign meshes for other responses.

use super::ReadContext;
use crate::summaries::CollectedObservations;
use sealane_api::ForeignObject;
use sealane_core::diagnostics::foreign::ForeignReport;
use sealane_core::name::ClusterName;

/// The reports of all clusters, by cluster name.
pub(super) fn reports<'a>(
    reading: &'a ReadContext,
    collected: &'a CollectedObservations,
) -> impl Iterator<Item = (&'a ClusterName, &'a ForeignReport)> {
    reading.state.by_name.iter().flat_map(|(name, id)| {
        let summary = collected.clusters.get(id).and_then(|seen| seen.summary.as_ref());
        summary.into_iter().flat_map(|(summary, _)| &summary.foreign).map(move |report| (name, report))
    })
}

pub(super) fn to_api((cluster, report): (&ClusterName, &ForeignReport)) -> ForeignObject {
    ForeignObject {
        cluster: cluster.to_string(),
        kind: report.kind.as_str().to_owned(),
        name: report.object.to_string(),
        mesh: report.mesh.as_ref().map(ToString::to_string),
        state: report.health.as_str().to_owned(),
        message: report.message.clone(),
    }
}
