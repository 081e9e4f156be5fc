//! The work queue of Gateways: decides when each is reconciled, and remembers the results.

use super::objects::{WorkloadKind, WorkloadSpec};
use super::programmed::WorkloadStatus;
use super::workload::{AppliedObjects, WorkloadError, WorkloadWriter};
use sealane_agent_ingress::inputs::{IngressKind, ObjectName};
use sealane_agent_model::ingress::IngressState;
use sealane_runtime::backoff::Backoff;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How often a Gateway's objects are read without an event.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// The delay after an event. It merges events, and limits the write rate if another controller undoes each write.
const EVENT_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);
/// The most Gateways that are reconciled before the results are published.
const MAX_BATCH: usize = 8;

struct Workload {
    /// `None` if the Gateway gets no proxies, but may have objects.
    spec: Option<WorkloadSpec>,
    applied: AppliedObjects,
    status: Option<WorkloadStatus>,
    due: Instant,
    backoff: Backoff,
}

impl Default for Workload {
    fn default() -> Self {
        let backoff = Backoff::new(EVENT_DELAY, MAX_RETRY_DELAY);
        Workload { spec: None, applied: AppliedObjects::new(), status: None, due: Instant::now(), backoff }
    }
}

#[derive(Default)]
pub(super) struct WorkloadReconciler {
    workloads: BTreeMap<ObjectName, Workload>,
}

impl WorkloadReconciler {
    pub(super) fn requeue(&mut self, gateway: ObjectName) {
        let workload = self.workloads.entry(gateway).or_default();
        workload.due = workload.due.min(Instant::now() + EVENT_DELAY);
    }

    pub(super) fn next_due(&self) -> Instant {
        self.workloads
            .values()
            .map(|workload| workload.due)
            .fold(Instant::now() + RESYNC_INTERVAL, Instant::min)
    }

    /// The result for each Gateway that has been reconciled since it last changed.
    pub(super) fn statuses(&self) -> BTreeMap<ObjectName, WorkloadStatus> {
        self.workloads
            .iter()
            .filter_map(|(name, workload)| Some((name.clone(), workload.status.clone()?)))
            .collect()
    }

    /// Reconciles the Gateways that have been due the longest.
    pub(super) async fn reconcile(&mut self, writer: &WorkloadWriter, state: &IngressState) {
        self.update_specs(state);
        let now = Instant::now();
        let mut due: Vec<_> = self.workloads.iter_mut().filter(|(_, workload)| workload.due <= now).collect();
        due.sort_by_key(|(_, workload)| workload.due);
        due.truncate(MAX_BATCH);
        for (name, workload) in due {
            let result = match &workload.spec {
                // The translation lacks the Gateway's parameters then, so applying it could change the Service.
                _ if state.forbidden.iter().any(|namespace| namespace.as_str() == name.namespace) => {
                    Err(WorkloadError::InputsForbidden)
                }
                Some(spec) => apply(writer, spec, &mut workload.applied).await.map(Some),
                // A missing class may be a typo, or about to be recreated, and must not cost the Gateway its address.
                None if state.objects.has_foreign_class(name) => writer.delete(name).await.map(|()| None),
                None => Ok(None),
            };
            workload.record(name, result);
        }
    }

    fn update_specs(&mut self, state: &IngressState) {
        let gateways = &state.translation.gateways;
        self.workloads.retain(|name, _| state.objects.get(IngressKind::Gateway, name).is_some());
        for name in gateways.keys() {
            self.workloads.entry(name.clone()).or_default();
        }
        for (name, workload) in &mut self.workloads {
            let spec = WorkloadSpec::of(name, state);
            if workload.spec != spec {
                (workload.spec, workload.status, workload.due) = (spec, None, Instant::now());
            }
        }
    }
}

impl Workload {
    fn record(&mut self, gateway: &ObjectName, result: Result<Option<WorkloadStatus>, WorkloadError>) {
        let error = match result {
            Ok(status) => {
                (self.status, self.due) = (status, Instant::now() + RESYNC_INTERVAL);
                return self.backoff.reset();
            }
            Err(error) => error,
        };
        self.due = Instant::now() + self.backoff.next_delay();
        let failed = Some(WorkloadStatus::failed(error.to_string()));
        if error.is_transient() {
            tracing::debug!(%gateway, %error, "will retry the objects of a Gateway");
        } else if self.status != failed {
            tracing::warn!(%gateway, %error, "cannot reconcile the objects of a Gateway");
            self.status = failed;
        }
    }
}

async fn apply(
    writer: &WorkloadWriter,
    spec: &WorkloadSpec,
    applied: &mut AppliedObjects,
) -> Result<WorkloadStatus, WorkloadError> {
    // The ServiceAccount comes first, so that no pod runs under one that belongs to someone else.
    writer.apply(WorkloadKind::ServiceAccount, spec, applied).await?;
    let deployment = writer.apply(WorkloadKind::Deployment, spec, applied).await?;
    let service = writer.apply(WorkloadKind::Service, spec, applied).await?;
    // A Gateway serves without a budget, as under a Role that its administrator wrote for an earlier version.
    if let Err(error) = writer.apply_budget(spec, applied).await {
        tracing::warn!(gateway = %spec.gateway, %error, "cannot reconcile the PodDisruptionBudget of a Gateway");
    }
    Ok(WorkloadStatus::of(&spec.infrastructure, &deployment, &service))
}
