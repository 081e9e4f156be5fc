//! The source that reads a cluster from its API server.
//!
//! Each kind has its own stream ([`follow`]), the counterpart of an informer: it lists once, then watches, and relists only
//! if the watch cannot resume. All streams feed one synchronous core, which forwards only changes. Invariants: an object is
//! removed only by a DELETE event, a complete list without it or an absent CRD, never because of a failure; an unchanged object
//! is not sent again. `first_list` decides for which unlisted kinds the initial sync waits, by the `record` of kinds.

mod cache;
mod collection;
mod event;
mod first_list;
mod foreign;
mod ingress;
mod list_watch;
mod partial_object;
mod record;
mod retry_after;
mod route_lookup;
mod routing;

pub use collection::PODS_RESOURCE;
pub use record::{KindRecord, KindRecordStore};
pub use route_lookup::{RouteLookup, look_up_route};

use crate::SourceEvent;
use cache::KubernetesSourceState;
use collection::Collection;
use event::ListWatchEvent;
use futures::stream::{BoxStream, StreamExt, select_all};
use kube::Client;
use list_watch::follow;
use routing::{SlimReferenceGrant, SlimRoute};
use sealane_agent_ingress::inputs::IngressOptions;
use sealane_runtime::watch_ext;
use std::pin::pin;
use tokio::sync::{mpsc, watch};

/// The maximum number of watch events applied in one batch. Lists have thousands of objects, and each batch locks the index
/// once.
const MAX_EVENTS_PER_BATCH: usize = 512;

/// Watches the cluster until the receiver is dropped.
///
/// `store` has the record of kinds. Relists everything whenever `restored` changes.
pub async fn run(
    client: Client,
    store: impl KindRecordStore,
    restored: watch::Receiver<u64>,
    ingress: Option<IngressOptions>,
    events: mpsc::Sender<SourceEvent>,
) {
    let client = retry_after::with_retry_after(client);
    let for_gateways = ingress.as_ref().map(ingress::collections).unwrap_or_default();
    let mut streams = streams(&client, &restored);
    streams
        .extend(for_gateways.iter().filter_map(|collection| ingress::stream(&client, &restored, collection)));
    let mut watch_events = select_all(streams).ready_chunks(MAX_EVENTS_PER_BATCH);
    let mut core = KubernetesSourceState::new(for_gateways);
    let (observed, stored) = (watch::Sender::default(), watch::Sender::default());
    let mut record = stored.subscribe();
    let mut recorder = pin!(record::synchronize(store, observed.subscribe(), restored, stored));
    if events.send(SourceEvent::IngressSync(core.ingress_sync())).await.is_err() {
        return;
    }
    loop {
        tokio::select! {
            Some(batch) = watch_events.next() => batch.into_iter().for_each(|(kind, event)| core.on(kind, event)),
            () = watch_ext::next_change(&mut record) => core.on_record(&record.borrow()),
            never = &mut recorder => match never {},
            () = events.closed() => return,
        }
        if let Some(kinds) = core.take_observed() {
            observed.send_replace(kinds);
        }
        for event in core.drain_events() {
            if events.send(event).await.is_err() {
                return;
            }
        }
    }
}

fn streams(
    client: &Client,
    restored: &watch::Receiver<u64>,
) -> Vec<BoxStream<'static, (Collection, ListWatchEvent)>> {
    vec![
        follow::<partial_object::SlimNamespace>(client.clone(), restored.clone()).boxed(),
        follow::<partial_object::SlimNode>(client.clone(), restored.clone()).boxed(),
        follow::<partial_object::SlimServiceExport>(client.clone(), restored.clone()).boxed(),
        follow::<partial_object::SlimService>(client.clone(), restored.clone()).boxed(),
        follow::<partial_object::SlimEndpointSlice>(client.clone(), restored.clone()).boxed(),
        follow::<partial_object::SlimPod>(client.clone(), restored.clone()).boxed(),
        follow::<partial_object::SlimAccessPolicy>(client.clone(), restored.clone()).boxed(),
        follow::<partial_object::SlimEgressPolicy>(client.clone(), restored.clone()).boxed(),
        follow::<SlimRoute<0>>(client.clone(), restored.clone()).boxed(),
        follow::<SlimRoute<1>>(client.clone(), restored.clone()).boxed(),
        follow::<SlimRoute<2>>(client.clone(), restored.clone()).boxed(),
        follow::<SlimRoute<3>>(client.clone(), restored.clone()).boxed(),
        follow::<SlimRoute<4>>(client.clone(), restored.clone()).boxed(),
        follow::<SlimReferenceGrant>(client.clone(), restored.clone()).boxed(),
        follow::<foreign::SlimForeign<true>>(client.clone(), restored.clone()).boxed(),
        follow::<foreign::SlimForeign<false>>(client.clone(), restored.clone()).boxed(),
    ]
}

#[cfg(test)]
mod tests;
