//! An API server as the description of a cluster.
//!
//! Each kind is followed by a stream of its own ([`follow`]): listed once, then watched, and listed again only when the
//! server can not go on from where the watch ended. What the streams say goes through one synchronous core, which passes
//! on what differs from what is known. Laws: an object is gone when a DELETE said so or a complete list lacks it, and never
//! because something failed; an object that is as it was is not sent again; the cluster is known as a whole when every
//! kind was listed once, or is one that the agent goes on without.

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

/// The most that is taken in at once: lists come in thousands, and each batch is one lock of the index.
const BATCH: usize = 512;

/// Follows the cluster until the receiver is gone.
///
/// Everything is listed again whenever `restored` changes.
pub async fn run(client: Client, restored: watch::Receiver<u64>, events: mpsc::Sender<SourceEvent>) {
    let mut told = select_all(streams(&client, &restored)).ready_chunks(BATCH);
    let mut core = Core::default();
    loop {
        let batch = tokio::select! {
            batch = told.next() => batch,
            () = events.closed() => return,
        };
        // The streams never end.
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
