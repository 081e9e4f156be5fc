//! Runs the proxies of each Gateway, and writes the status of GatewayClasses, Gateways, ListenerSets and BackendTLSPolicies.
//!
//! Invariants: only the leader watches and writes. An object that the agent did not create is never adopted. An invalid
//! Gateway keeps its objects, and thereby its address. Kubernetes deletes those of a deleted Gateway by their owner reference.

mod defaults;
mod objects;
mod programmed;
mod reconciler;
mod status;
#[cfg(test)]
mod tests;
mod workload;

use super::cache::reflector::watch_stream;
use super::status_writer::run_status_writer;
use futures::stream::{BoxStream, select_all};
use futures::{FutureExt, StreamExt};
use kube::runtime::watcher;
use kube::{Api, Client};
use objects::{WorkloadKind, owning_gateway};
use reconciler::WorkloadReconciler;
use sealane_agent_ingress::inputs::{IngressNamespaces, ObjectName};
use sealane_agent_k8s::describe_watch_error;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::ingress::IngressState;
use sealane_core::labels::INGRESS_LABEL;
use sealane_runtime::watch_ext::next_change;
use status::IngressStatuses;
use std::future::ready;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::sleep_until;
use tokio_util::sync::CancellationToken;
use workload::WorkloadWriter;

pub use defaults::{LoadBalancerDefaults, WorkloadDefaults};

/// The inputs of [`run_ingress_reconciler`].
#[derive(Debug)]
pub struct IngressSinkInputs {
    /// The translated Gateways.
    pub state: watch::Receiver<Option<Arc<IngressState>>>,
    /// The namespaces in which the agent may run Gateways.
    pub namespaces: IngressNamespaces,
    /// What the objects of all Gateways share.
    pub defaults: WorkloadDefaults,
}

/// Reconciles the Gateways' objects and the statuses until stopped.
pub async fn run_ingress_reconciler(
    client: Client,
    mut inputs: IngressSinkInputs,
    mut leadership: Leadership,
    stop: CancellationToken,
) {
    let statuses = watch::Sender::new(None);
    let write_statuses =
        run_status_writer(client.clone(), statuses.subscribe(), leadership.clone(), stop.clone());
    let writer = WorkloadWriter {
        client,
        defaults: inputs.defaults.clone(),
        leadership: leadership.clone(),
        stop: stop.clone(),
    };
    let write_workloads = async {
        while let Some(term) = stop.run_until_cancelled(leadership.wait_for_term()).await {
            run_term(&writer, term, &mut inputs, &statuses).await;
            statuses.send_replace(None);
        }
    };
    tokio::join!(write_statuses, write_workloads);
}

async fn run_term(
    writer: &WorkloadWriter,
    term: u32,
    inputs: &mut IngressSinkInputs,
    statuses: &watch::Sender<Option<IngressStatuses>>,
) {
    let mut changes = watch_workloads(&writer.client, &inputs.namespaces);
    let (mut reconciler, mut leadership) = (WorkloadReconciler::default(), writer.leadership.clone());
    inputs.state.mark_changed();
    loop {
        tokio::select! {
            () = writer.stop.cancelled() => return,
            () = leadership.wait_term_ended(term) => return,
            () = next_change(&mut inputs.state) => {}
            Some(gateway) = changes.next() => reconciler.requeue(gateway),
            () = sleep_until(reconciler.next_due()) => {}
        }
        while let Some(Some(gateway)) = changes.next().now_or_never() {
            reconciler.requeue(gateway);
        }
        let state = inputs.state.borrow_and_update().clone();
        let Some(state) = state else {
            // Nothing can be decided before the source has listed the Gateways.
            writer.stop.run_until_cancelled(next_change(&mut inputs.state)).await;
            inputs.state.mark_changed();
            continue;
        };
        reconciler.reconcile(writer, &state).await;
        statuses.send_replace(Some(IngressStatuses { state: Some(state), workloads: reconciler.statuses() }));
    }
}

/// Yields the Gateway of each object that is listed, changed or deleted. The reconciler's resync covers missed events.
fn watch_workloads(client: &Client, namespaces: &IngressNamespaces) -> BoxStream<'static, ObjectName> {
    let mut streams = Vec::new();
    for resource in WorkloadKind::ALL.map(WorkloadKind::resource) {
        let apis = match namespaces {
            IngressNamespaces::All => vec![Api::all_with(client.clone(), &resource)],
            IngressNamespaces::Listed(names) => names
                .iter()
                .map(|name| Api::namespaced_with(client.clone(), name.as_str(), &resource))
                .collect(),
        };
        streams.extend(
            apis.into_iter().map(|api| watch_stream(api, watcher::Config::default().labels(INGRESS_LABEL))),
        );
    }
    select_all(streams)
        .filter_map(|event| {
            ready(match event {
                Ok(watcher::Event::Init | watcher::Event::InitDone) => None,
                Ok(
                    watcher::Event::InitApply(object)
                    | watcher::Event::Apply(object)
                    | watcher::Event::Delete(object),
                ) => owning_gateway(&object.metadata),
                Err(error) => {
                    // The same cause fails the reconciler's requests, which it logs and shows in the Gateway's status.
                    tracing::debug!(
                        error = describe_watch_error(&error),
                        "cannot watch the objects of Gateways"
                    );
                    None
                }
            })
        })
        .boxed()
}
