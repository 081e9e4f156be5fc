//! The source that reads a cluster from its API server.
//!
//! Each kind has its own stream ([`follow`]): it lists once, then watches, and relists only if the watch cannot resume. All
//! streams feed one synchronous core, which forwards only changes. Invariants: an object is removed only by a DELETE event
//! or a complete list without it, never because of a failure; an unchanged object is not sent again; the initial sync is
//! complete when every kind was listed once or is optional and absent.

mod cache;
mod kind;
mod list_watch;
mod partial_object;

pub use kind::PODS;

use crate::SourceEvent;
use cache::Core;
use futures::stream::{BoxStream, StreamExt, select_all};
use kind::Kind;
use kube::Client;
use list_watch::{Told, follow};
use tokio::sync::{mpsc, watch};

/// Lists have thousands of objects, and each batch locks the index once.
const BATCH: usize = 512;

/// Watches the cluster until the receiver is dropped.
///
/// Relists everything whenever `restored` changes.
pub async fn run(client: Client, restored: watch::Receiver<u64>, events: mpsc::Sender<SourceEvent>) {
    let mut told = select_all(streams(&client, &restored)).ready_chunks(BATCH);
    let mut core = Core::default();
    loop {
        let batch = tokio::select! {
            batch = told.next() => batch,
            () = events.closed() => return,
        };
        // The watch streams never end.
        let Some(batch) = batch else { return };
        for (kind, told) in batch {
            core.on(kind, told);
        }
        for event in core.take() {
            if events.send(event).await.is_err() {
                return;
            }
        }
    }
}

fn streams(client: &Client, restored: &watch::Receiver<u64>) -> Vec<BoxStream<'static, (Kind, Told)>> {
    vec![
        follow::<partial_object::Namespace>(client.clone(), restored.clone()).boxed(),
        follow::<partial_object::Node>(client.clone(), restored.clone()).boxed(),
        follow::<partial_object::Export>(client.clone(), restored.clone()).boxed(),
        follow::<partial_object::Service>(client.clone(), restored.clone()).boxed(),
        follow::<partial_object::Slice>(client.clone(), restored.clone()).boxed(),
        follow::<partial_object::Pod>(client.clone(), restored.clone()).boxed(),
        follow::<partial_object::Policy>(client.clone(), restored.clone()).boxed(),
    ]
}
