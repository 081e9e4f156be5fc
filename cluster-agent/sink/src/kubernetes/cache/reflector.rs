//! The reflectors that list and watch the sink's kinds, and reduce each object on arrival.

use super::object::{Kind, ObjectKey, Seen, service_of};
use crate::kubernetes::api::{Resources, ask};
use crate::kubernetes::invalid_names::Misnamed;
use futures::StreamExt;
use kube::api::ListParams;
use kube::runtime::{WatchStreamExt, watcher};
use sealane_agent_k8s::object::Object;
use sealane_agent_k8s::why_unwatched;
use sealane_core::labels::{MANAGED_BY, MANAGER, SLICE_MANAGER};
use sealane_core::name::{Namespace, ServiceKey};
use sealane_runtime::backoff::Backoff;
use sealane_runtime::watch_ext;
use serde_json::Value;
use std::time::Duration;
use tokio::sync::{mpsc, watch as channel};
use tokio::time::sleep;

/// A watch that is further ahead of the sink blocks.
pub(crate) const EVENTS: usize = 256;
/// How long one watch lasts. An unresponsive API server is detected soon after.
const WATCH_S: u32 = 50;

/// The initial and maximum backoff. The maximum bounds how late a change is seen after an API server outage.
const WAITS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(3));

/// How long a failed watch must stay silent before readability is tested. It exceeds the maximum backoff, within which a
/// broken watch would fail again.
pub(crate) const QUIET: Duration = Duration::from_secs(5);

/// Adapts the agent's backoff to kube's trait.
struct Waits(Backoff);

impl Iterator for Waits {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        Some(self.0.pause())
    }
}

impl kube::runtime::utils::Backoff for Waits {
    fn reset(&mut self) {
        self.0.reset();
    }
}

/// An observed object with its key and its service.
pub(crate) type Found = (ObjectKey, ServiceKey, Seen);

/// An event from one of the sink's watches.
#[derive(Debug)]
pub(crate) enum WatchEvent {
    /// A list of the kind has started.
    Listing(Kind),
    /// The complete list of the kind.
    Listed(Kind, Vec<Found>),
    /// An object was created or updated.
    Put(Box<Found>),
    /// An object was deleted.
    Gone(ObjectKey),
    /// The complete list of exports with an invalid Service name.
    ListedMisnamed(Vec<Misnamed>),
    /// An export with an invalid Service name was created or updated.
    PutMisnamed(Box<Misnamed>),
    /// The kind cannot be read now.
    Unavailable(Kind, String),
    /// The kind is readable again, and nothing changed.
    Alive(Kind),
}

/// Watches one kind until the receiver is dropped, and relists whenever `restored` changes. After a failure it waits
/// `recovery_delay` before testing whether the kind is readable again.
pub(crate) async fn watch(
    resources: Resources,
    kind: Kind,
    mut restored: channel::Receiver<u64>,
    events: mpsc::Sender<WatchEvent>,
    quiet: Duration,
) {
    let config = watcher::Config::default().timeout(WATCH_S);
    let config = match kind {
        Kind::Import | Kind::Export => config,
        Kind::Service => config.labels(&format!("{MANAGED_BY}={MANAGER}")),
        Kind::Slice => config.labels(&format!("{SLICE_MANAGER}={MANAGER}")),
    };
    let begin = || {
        let watcher = watcher(resources.all(kind), config.clone());
        watcher.backoff(Waits(Backoff::new(WAITS.0, WAITS.1))).boxed()
    };
    let mut stream = begin();
    let (mut listed, mut misnamed, mut failed) = (Vec::new(), Vec::new(), false);
    loop {
        let event = tokio::select! {
            () = watch_ext::next(&mut restored) => {
                stream = begin();
                continue;
            }
            Some(event) = stream.next() => event,
            // A resumed watch emits no event, so poll for recovery.
            () = readable(&resources, kind, quiet), if failed => {
                failed = false;
                if events.send(WatchEvent::Alive(kind)).await.is_err() {
                    return;
                }
                continue;
            }
            else => return,
        };
        failed = event.is_err();
        let event = match event {
            Ok(watcher::Event::Init) => {
                listed.clear();
                misnamed.clear();
                Some(WatchEvent::Listing(kind))
            }
            Ok(watcher::Event::InitApply(object)) => {
                match is_misnamed(kind, &object) {
                    true => misnamed.extend(reduce_misnamed(object)),
                    false => listed.extend(reduce(kind, object)),
                }
                None
            }
            Ok(watcher::Event::InitDone) => {
                let misnamed = WatchEvent::ListedMisnamed(std::mem::take(&mut misnamed));
                if kind == Kind::Export && events.send(misnamed).await.is_err() {
                    return;
                }
                Some(WatchEvent::Listed(kind, std::mem::take(&mut listed)))
            }
            Ok(watcher::Event::Apply(object)) if is_misnamed(kind, &object) => {
                reduce_misnamed(object).map(|one| WatchEvent::PutMisnamed(Box::new(one)))
            }
            Ok(watcher::Event::Apply(object)) => {
                reduce(kind, object).map(|found| WatchEvent::Put(Box::new(found)))
            }
            Ok(watcher::Event::Delete(object)) => key_of(kind, &object).map(WatchEvent::Gone),
            Err(error) => Some(WatchEvent::Unavailable(kind, why_unwatched(&error))),
        };
        if let Some(event) = event
            && events.send(event).await.is_err()
        {
            return;
        }
    }
}

/// Polls at intervals of `recovery_delay` until a list of the kind succeeds.
async fn readable(resources: &Resources, kind: Kind, quiet: Duration) {
    loop {
        sleep(quiet).await;
        if ask(resources.all(kind).list(&ListParams::default().limit(1))).await.is_ok() {
            return;
        }
    }
}

/// Reduces an object; `None` if it belongs to no service.
pub(crate) fn reduce(kind: Kind, object: Object) -> Option<Found> {
    let key = key_of(kind, &object)?;
    let service = service_of(kind, &object.metadata)?;
    Some((key, service, seen(kind, object)))
}

fn seen(kind: Kind, object: Object) -> Seen {
    let metadata = object.metadata.clone();
    Seen::of(kind, &metadata, &whole(object))
}

/// An object as one JSON value, without `managedFields`.
pub(crate) fn whole(object: Object) -> Value {
    let Object { mut metadata, mut data } = object;
    metadata.managed_fields = None;
    data["metadata"] = serde_json::to_value(metadata).unwrap_or(Value::Null);
    data
}

/// Whether the object is an export with an invalid Service name.
fn is_misnamed(kind: Kind, object: &Object) -> bool {
    kind == Kind::Export && service_of(kind, &object.metadata).is_none()
}

fn reduce_misnamed(object: Object) -> Option<Misnamed> {
    Some((key_of(Kind::Export, &object)?, seen(Kind::Export, object)))
}

fn key_of(kind: Kind, object: &Object) -> Option<ObjectKey> {
    let namespace = Namespace::parse(object.metadata.namespace.as_deref()?).ok()?;
    Some(ObjectKey { kind, namespace, name: object.metadata.name.clone()? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::api::Versions;
    use http::{Request, Response};
    use kube::Client;
    use kube::client::Body;
    use serde_json::json;
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// An empty API server that rejects the first watch and keeps the next one open.
    fn silent() -> Client {
        let watches = AtomicUsize::new(0);
        let service = tower::service_fn(move |request: Request<Body>| {
            let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
            let at = if is_watch { watches.fetch_add(1, Ordering::Relaxed) } else { usize::MAX };
            async move {
                if at == 1 {
                    std::future::pending::<()>().await;
                }
                let list = json!({ "kind": "List", "apiVersion": "v1", "metadata": { "resourceVersion": "1" }, "items": [] });
                let code = if at == 0 { 503 } else { 200 };
                let body = Body::from(list.to_string().into_bytes());
                Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
            }
        });
        Client::new(service, "shop")
    }

    #[tokio::test]
    async fn a_kind_is_readable_again_though_nothing_changes() {
        let (sender, mut events) = mpsc::channel(EVENTS);
        let quiet = WAITS.0 + Duration::from_millis(50);
        let watching = tokio::spawn(watch(
            Resources::new(silent(), Versions { imports: "v1beta1", exports: "v1beta1" }),
            Kind::Import,
            channel::channel(0).1,
            sender,
            quiet,
        ));
        let mut told = Vec::new();
        while told.len() < 3 {
            told.push(match events.recv().await.unwrap() {
                WatchEvent::Listing(_) => continue,
                WatchEvent::Listed(_, found) => format!("{} listed", found.len()),
                WatchEvent::Unavailable(..) => "unavailable".to_owned(),
                WatchEvent::Alive(_) => "alive".to_owned(),
                other => format!("{other:?}"),
            });
        }
        assert_eq!(told, ["0 listed", "unavailable", "alive"]);
        watching.abort();
    }

    #[tokio::test]
    async fn a_kind_is_listed_anew_when_the_api_server_was_restored() {
        let (sender, mut events) = mpsc::channel(EVENTS);
        let (restored, told) = channel::channel(0);
        let resources = Resources::new(silent(), Versions { imports: "v1beta1", exports: "v1beta1" });
        let watching = tokio::spawn(watch(resources, Kind::Import, told, sender, QUIET));
        for _ in 0..3 {
            while !matches!(events.recv().await.unwrap(), WatchEvent::Listed(..)) {}
            restored.send_modify(|times| *times += 1);
        }
        watching.abort();
    }
}
