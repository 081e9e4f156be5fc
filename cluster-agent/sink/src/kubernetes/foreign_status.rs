//! The conditions of ForeignMeshes and ForeignServices, for the status writer.

use super::status_writer::{StatusPatch, StatusSnapshot, StatusSource, StatusUpdate, run_status_writer};
use kube::Client;
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::desired::{Condition, ConditionDraft};
use sealane_agent_model::index::foreign::ForeignObjects;
use sealane_core::diagnostics::foreign::{ForeignHealth, ForeignKind, ForeignReport};
use sealane_core::name::ServiceKey;
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The reports, with the objects from which they were made.
pub type ForeignStatuses = (Arc<ForeignObjects>, Vec<ForeignReport>);

/// Reconciles the conditions until stopped.
pub async fn run_foreign_status_reconciler(
    client: Client,
    statuses: watch::Receiver<ForeignStatuses>,
    leadership: Leadership,
    stop: CancellationToken,
) {
    run_status_writer(client, ForeignStatusSource(statuses), leadership, stop).await;
}

struct ForeignStatusSource(watch::Receiver<ForeignStatuses>);

impl StatusSource for ForeignStatusSource {
    type Snapshot = ForeignSnapshot;

    fn snapshot(&mut self) -> ForeignSnapshot {
        let (objects, reports) = self.0.borrow_and_update().clone();
        let reports = reports.into_iter().map(|report| ((report.kind, report.object.clone()), report));
        ForeignSnapshot { objects, reports: reports.collect() }
    }

    async fn changed(&mut self) {
        watch_ext::next_change(&mut self.0).await;
    }
}

type ForeignKey = (ForeignKind, ServiceKey);

#[derive(Default)]
struct ForeignSnapshot {
    objects: Arc<ForeignObjects>,
    reports: BTreeMap<ForeignKey, ForeignReport>,
}

impl StatusSnapshot for ForeignSnapshot {
    type Key = ForeignKey;

    /// A cluster has few of these objects, so a change of one compares the stored conditions of all.
    fn changed_since(&self, before: &Self) -> BTreeSet<ForeignKey> {
        let has_same_objects = self.objects == before.objects;
        let is_changed =
            |key: &&ForeignKey| !has_same_objects || before.reports.get(*key) != self.reports.get(*key);
        self.reports.keys().filter(is_changed).cloned().collect()
    }

    fn patch(&self, key: &ForeignKey) -> Option<StatusPatch<'_>> {
        let (kind, name) = key;
        let (stored, generation) = match kind {
            ForeignKind::Mesh => self.objects.meshes.get(name).map(|it| (&it.conditions, it.generation))?,
            ForeignKind::Service => {
                self.objects.services.get(name).map(|it| (&it.conditions, it.generation))?
            }
            // The reconciler of the exports writes their conditions.
            ForeignKind::Export => return None,
        };
        let desired = conditions(self.reports.get(key)?, stored, generation);
        Some(StatusPatch {
            kind: kind.kind(),
            version: kind.kind().versions()[0],
            object: ObjectName { namespace: name.namespace.to_string(), name: name.name.to_string() },
            update: StatusUpdate::MergeConditions { stored, desired },
        })
    }
}

fn conditions(report: &ForeignReport, stored: &[Condition], generation: Option<i64>) -> Vec<Condition> {
    let (reason, message) = (report.health.as_str(), report.message.clone());
    let accepted = match report.health {
        ForeignHealth::NotAccepted => ConditionDraft::new("Accepted", "False", reason, message.clone()),
        _ => ConditionDraft::new("Accepted", "True", "Accepted", String::new()),
    };
    let ready = ConditionDraft::new(
        "Ready",
        if report.health.is_usable() { "True" } else { "False" },
        reason,
        message,
    );
    [accepted, ready].map(|draft| draft.stamp(stored, generation, clock::now())).into()
}
