//! Assigns a proxy's calls to workloads. Only a gateway can report for another workload than its own.

use super::{CallRecord, ObservedCall, ObservedCaller, ObservedCalls};
use crate::index::policy::PodLabels;
use crate::index::{ClusterIndex, PodInfo, WorkloadIdentity};
use sealane_core::diagnostics::observed::CallReport;
use sealane_core::identity::SpiffeId;
use sealane_core::name::{Namespace, PodKey, ServiceAccount};
use sealane_core::time::Millis;

/// The labels that controllers change with every rollout or run. With them, each would be a new workload.
const GENERATED_LABELS: [&str; 9] = [
    "batch.kubernetes.io/controller-uid",
    "batch.kubernetes.io/job-completion-index",
    "batch.kubernetes.io/job-name",
    "controller-revision-hash",
    "controller-uid",
    "job-name",
    "pod-template-generation",
    "pod-template-hash",
    "rollouts-pod-template-hash",
];

/// The pods that the same policies select. It outlives them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObservedWorkload {
    /// The namespace.
    pub namespace: Namespace,
    /// The ServiceAccount; `None` for an endpoint without a pod, and for an exit.
    pub account: Option<ServiceAccount>,
    /// The labels, except those of one rollout or one run of a Job. Empty without a known pod.
    pub labels: PodLabels,
}

impl ObservedWorkload {
    /// The workload of a pod.
    #[must_use]
    pub fn of_pod(key: &PodKey, pod: &PodInfo) -> Self {
        let labels = pod.labels.without(&GENERATED_LABELS);
        ObservedWorkload { namespace: key.namespace.clone(), account: pod.account.clone(), labels }
    }

    fn of_known_pod(key: &PodKey, index: &ClusterIndex) -> Option<Self> {
        Some(Self::of_pod(key, index.pods.get(key)?))
    }

    fn of_identity(identity: &SpiffeId) -> Option<Self> {
        let (namespace, account) = identity.caller()?;
        Some(ObservedWorkload { namespace, account: Some(account), labels: PodLabels::default() })
    }

    /// The workload for which a gateway has accepted or made a call.
    fn behind_gateway(record: &CallRecord, index: &ClusterIndex) -> Option<Self> {
        let service = match &record.call {
            ObservedCall::Inbound { service, .. } => service.as_ref()?,
            ObservedCall::Import { identity, .. } => return Self::of_identity(identity),
            ObservedCall::Outside(..) | ObservedCall::Local(_) => return None,
        };
        let endpoints = || index.slices_of(service).flat_map(|(_, slice)| &slice.endpoints);
        // If the endpoint has just been deleted, the caller uses another one now.
        let endpoint = endpoints()
            .find(|endpoint| Some(endpoint.address) == record.address)
            .or_else(|| endpoints().next());
        let pod = endpoint.and_then(|endpoint| match &endpoint.pod {
            Some(pod) => index.pods.get_key_value(&pod.key),
            None => index.pod_at(&service.namespace, endpoint.address),
        });
        Some(match pod {
            Some((key, pod)) => Self::of_pod(key, pod),
            None => ObservedWorkload {
                namespace: service.namespace.clone(),
                account: None,
                labels: PodLabels::default(),
            },
        })
    }

    /// The namespace and the ServiceAccount.
    #[must_use]
    pub fn identity(&self) -> Option<WorkloadIdentity> {
        Some(WorkloadIdentity { namespace: self.namespace.clone(), account: self.account.clone()? })
    }
}

/// A connected proxy, as its agent has verified it.
#[derive(Debug)]
pub struct CallReporter {
    identity: SpiffeId,
    pod: Option<PodKey>,
    /// `None` for a gateway. It is kept, because a proxy's last report can arrive after its pod was deleted.
    workload: Option<ObservedWorkload>,
}

impl CallReporter {
    /// Describes a proxy that has just connected.
    #[must_use]
    pub fn new(identity: &SpiffeId, pod: Option<&PodKey>, index: &ClusterIndex) -> Self {
        let workload = ObservedWorkload::of_identity(identity);
        let mut reporter = CallReporter { identity: identity.clone(), pod: pod.cloned(), workload };
        reporter.refresh_labels(index);
        reporter
    }

    fn refresh_labels(&mut self, index: &ClusterIndex) {
        if let Some(current) = self.pod.as_ref().and_then(|key| ObservedWorkload::of_known_pod(key, index)) {
            self.workload = Some(current);
        }
    }
}

impl ObservedCalls {
    /// Adds the calls of a proxy's report.
    pub fn record_report(
        &mut self,
        reporter: &mut CallReporter,
        report: &CallReport,
        index: &ClusterIndex,
        now: Millis,
    ) {
        reporter.refresh_labels(index);
        let own = reporter.workload.as_ref();
        if report.has_overflowed {
            self.mark_overflow(own.and_then(ObservedWorkload::identity), now);
        }
        for reported in &report.calls {
            let Some(workload) = own.cloned().or_else(|| ObservedWorkload::behind_gateway(reported, index))
            else {
                continue;
            };
            let mut record = CallRecord::new(reported.call.clone(), None, now);
            match &mut record.call {
                ObservedCall::Inbound { caller: caller @ ObservedCaller::Plaintext, .. } => {
                    if let Some(owner) = reported.address.and_then(|from| index.owners.get(&from)).cloned() {
                        *caller = ObservedCaller::PlaintextPod {
                            namespace: owner.namespace,
                            account: owner.account,
                        };
                    }
                }
                ObservedCall::Import { identity, .. } if own.is_some() => {
                    identity.clone_from(&reporter.identity)
                }
                ObservedCall::Outside(..) => record.address = reported.address,
                // Only the drain of this cluster reads local calls, and only those to exports.
                ObservedCall::Local(service) if !index.exports.contains_key(service) => continue,
                ObservedCall::Inbound { .. } | ObservedCall::Import { .. } | ObservedCall::Local(_) => {}
            }
            self.record(&workload, record);
        }
    }
}
