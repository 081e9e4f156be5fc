//! The reflectors (as in a client-go informer) that list and watch the kinds that the sink writes, and reduce each object to
//! the compared fields on arrival.

use super::object::{ObjectKey, ObservedObject, SinkKind, service_of};
use crate::kubernetes::api::{SinkApiResources, with_write_timeout};
use crate::kubernetes::invalid_names::MisnamedExport;
use futures::StreamExt;
use futures::stream::BoxStream;
use kube::api::{Api, ListParams};
use kube::runtime::{WatchStreamExt, watcher};
use sealane_agent_k8s::describe_watch_error;
use sealane_agent_k8s::object::LenientObject;
use sealane_core::labels::{MANAGED_BY, MANAGER_NAME, SLICE_MANAGER};
use sealane_core::name::{Namespace, ServiceKey};
use sealane_runtime::backoff::Backoff;
use sealane_runtime::watch_ext;
use serde_json::Value;
use std::time::Duration;
use tokio::sync::{mpsc, watch as channel};
use tokio::time::sleep;

/// The capacity of the watch event queue. A watch blocks when this many events wait for the sink.
pub(crate) const EVENT_QUEUE_CAPACITY: usize = 256;
/// How long one watch lasts. An unresponsive API server is detected soon after.
const WATCH_TIMEOUT_S: u32 = 50;

/// The initial and maximum backoff for retrying a failed watch. The maximum bounds how late a change is seen after an API
/// server outage.
const WATCH_RETRY_BACKOFF: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(3));

/// How long after a watch's last error a list request tests whether the kind is readable again. It exceeds the maximum watch
/// backoff, within which a broken watch would fail again.
pub(crate) const RECOVERY_CHECK_DELAY: Duration = Duration::from_secs(5);

/// Adapts the agent's backoff to kube's trait.
struct KubeBackoffAdapter(Backoff);

impl Iterator for KubeBackoffAdapter {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        Some(self.0.next_delay())
    }
}

impl kube::runtime::utils::Backoff for KubeBackoffAdapter {
    fn reset(&mut self) {
        self.0.reset();
    }
}

/// Lists and watches objects, and retries after errors. The stream never ends.
pub(crate) fn watch_stream(
    api: Api<LenientObject>,
    config: watcher::Config,
) -> BoxStream<'static, watcher::Result<watcher::Event<LenientObject>>> {
    let backoff = KubeBackoffAdapter(Backoff::new(WATCH_RETRY_BACKOFF.0, WATCH_RETRY_BACKOFF.1));
    watcher(api, config.timeout(WATCH_TIMEOUT_S)).backoff(backoff).boxed()
}

/// An observed object with its key and its service.
pub(crate) type ObservedEntry = (ObjectKey, ServiceKey, ObservedObject);

/// An event from one of the sink's watches.
#[derive(Debug)]
pub(crate) enum SinkWatchEvent {
    /// A list of the kind has started.
    Listing(SinkKind),
    /// The complete list of the kind.
    Listed(SinkKind, Vec<ObservedEntry>),
    /// An object was created or updated.
    Put(Box<ObservedEntry>),
    /// An object was deleted.
    Deleted(ObjectKey),
    /// The complete list of exports with an invalid Service name.
    ListedMisnamed(Vec<MisnamedExport>),
    /// An export with an invalid Service name was created or updated.
    PutMisnamed(Box<MisnamedExport>),
    /// The kind cannot be read now.
    Unavailable(SinkKind, String),
    /// The kind is readable again, and nothing changed.
    Recovered(SinkKind),
}

/// Watches one kind until the receiver is dropped, and relists whenever `restored` changes. After a failure it waits
/// `recovery_delay` before testing whether the kind is readable again.
pub(crate) async fn watch(
    resources: SinkApiResources,
    kind: SinkKind,
    mut restored: channel::Receiver<u64>,
    events: mpsc::Sender<SinkWatchEvent>,
    recovery_delay: Duration,
) {
    let config = watcher::Config::default();
    let config = match kind {
        SinkKind::Import | SinkKind::Export => config,
        SinkKind::Service => config.labels(&format!("{MANAGED_BY}={MANAGER_NAME}")),
        SinkKind::Slice => config.labels(&format!("{SLICE_MANAGER}={MANAGER_NAME}")),
    };
    let begin = || watch_stream(resources.all(kind), config.clone());
    let mut stream = begin();
    let (mut listed, mut misnamed, mut failed) = (Vec::new(), Vec::new(), false);
    loop {
        let event = tokio::select! {
            () = watch_ext::next_change(&mut restored) => {
                stream = begin();
                continue;
            }
            Some(event) = stream.next() => event,
            // A watch that resumes after a failure emits no event, so poll the API server to learn when the kind is readable
            // again.
            () = wait_until_readable(&resources, kind, recovery_delay), if failed => {
                failed = false;
                if events.send(SinkWatchEvent::Recovered(kind)).await.is_err() {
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
                Some(SinkWatchEvent::Listing(kind))
            }
            Ok(watcher::Event::InitApply(object)) => {
                match is_misnamed(kind, &object) {
                    true => misnamed.extend(reduce_misnamed(object)),
                    false => listed.extend(reduce(kind, object)),
                }
                None
            }
            Ok(watcher::Event::InitDone) => {
                let misnamed = SinkWatchEvent::ListedMisnamed(std::mem::take(&mut misnamed));
                if kind == SinkKind::Export && events.send(misnamed).await.is_err() {
                    return;
                }
                Some(SinkWatchEvent::Listed(kind, std::mem::take(&mut listed)))
            }
            Ok(watcher::Event::Apply(object)) if is_misnamed(kind, &object) => {
                reduce_misnamed(object).map(|one| SinkWatchEvent::PutMisnamed(Box::new(one)))
            }
            Ok(watcher::Event::Apply(object)) => {
                reduce(kind, object).map(|found| SinkWatchEvent::Put(Box::new(found)))
            }
            Ok(watcher::Event::Delete(object)) => key_of(kind, &object).map(SinkWatchEvent::Deleted),
            Err(error) => Some(SinkWatchEvent::Unavailable(kind, describe_watch_error(&error))),
        };
        if let Some(event) = event
            && events.send(event).await.is_err()
        {
            return;
        }
    }
}

/// Polls at intervals of `recovery_delay` until a list of the kind succeeds.
async fn wait_until_readable(resources: &SinkApiResources, kind: SinkKind, recovery_delay: Duration) {
    loop {
        sleep(recovery_delay).await;
        if with_write_timeout(resources.all(kind).list(&ListParams::default().limit(1))).await.is_ok() {
            return;
        }
    }
}

/// Reduces a watched object to the cached fields; `None` if it belongs to no service.
pub(crate) fn reduce(kind: SinkKind, object: LenientObject) -> Option<ObservedEntry> {
    let key = key_of(kind, &object)?;
    let service = service_of(kind, &object.metadata)?;
    Some((key, service, to_observed(kind, object)))
}

fn to_observed(kind: SinkKind, object: LenientObject) -> ObservedObject {
    let metadata = object.metadata.clone();
    ObservedObject::of(kind, &metadata, &to_json(object))
}

/// An object as one JSON value, without `managedFields`.
pub(crate) fn to_json(object: LenientObject) -> Value {
    let LenientObject { mut metadata, mut data } = object;
    metadata.managed_fields = None;
    data["metadata"] = serde_json::to_value(metadata).unwrap_or(Value::Null);
    data
}

/// Whether the object is an export with an invalid Service name.
fn is_misnamed(kind: SinkKind, object: &LenientObject) -> bool {
    kind == SinkKind::Export && service_of(kind, &object.metadata).is_none()
}

fn reduce_misnamed(object: LenientObject) -> Option<MisnamedExport> {
    Some((key_of(SinkKind::Export, &object)?, to_observed(SinkKind::Export, object)))
}

fn key_of(kind: SinkKind, object: &LenientObject) -> Option<ObjectKey> {
    let namespace = Namespace::parse(object.metadata.namespace.as_deref()?).ok()?;
    Some(ObjectKey { kind, namespace, name: object.metadata.name.clone()? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::api::McsApiVersions;
    use http::{Request, Response};
    use kube::Client;
    use kube::client::Body;
    use serde_json::json;
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// An empty API server that rejects the first watch and keeps the next one open.
    fn quiet_api_server() -> Client {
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
        let (sender, mut events) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let recovery_delay = WATCH_RETRY_BACKOFF.0 + Duration::from_millis(50);
        let watching = tokio::spawn(watch(
            SinkApiResources::new(
                quiet_api_server(),
                McsApiVersions { imports: "v1beta1", exports: "v1beta1" },
            ),
            SinkKind::Import,
            channel::channel(0).1,
            sender,
            recovery_delay,
        ));
        let mut received = Vec::new();
        while received.len() < 3 {
            received.push(match events.recv().await.unwrap() {
                SinkWatchEvent::Listing(_) => continue,
                SinkWatchEvent::Listed(_, found) => format!("{} listed", found.len()),
                SinkWatchEvent::Unavailable(..) => "unavailable".to_owned(),
                SinkWatchEvent::Recovered(_) => "alive".to_owned(),
                other => format!("{other:?}"),
            });
        }
        assert_eq!(received, ["0 listed", "unavailable", "alive"]);
        watching.abort();
    }

    #[tokio::test]
    async fn kind_is_relisted_after_api_server_restore() {
        let (sender, mut events) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let (restored, receiver) = channel::channel(0);
        let resources = SinkApiResources::new(
            quiet_api_server(),
            McsApiVersions { imports: "v1beta1", exports: "v1beta1" },
        );
        let watching =
            tokio::spawn(watch(resources, SinkKind::Import, receiver, sender, RECOVERY_CHECK_DELAY));
        for _ in 0..3 {
            while !matches!(events.recv().await.unwrap(), SinkWatchEvent::Listed(..)) {}
            restored.send_modify(|times| *times += 1);
        }
        watching.abort();
    }
}
