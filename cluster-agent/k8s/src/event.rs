//! Records Kubernetes Events (`events.k8s.io/v1`).

use super::REQUEST;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use kube::Client;
use kube::api::{Api, PostParams};
use sealane_core::labels::MANAGER;
use sealane_core::name::PodKey;
use sealane_core::text::one_line;
use tokio::time::timeout;

/// The API's limit.
const LONGEST: usize = 1_000;

/// The content of an Event.
pub struct Said<'a> {
    /// The object that the Event is about, with namespace and name.
    pub regarding: ObjectReference,
    /// Whether the type is `Warning` instead of `Normal`.
    pub is_warning: bool,
    /// The Event's reason, in one word.
    pub reason: &'a str,
    /// A human-readable message.
    pub message: String,
    /// The reporting replica.
    pub replica: &'a str,
}

/// Truncates an object's name so that the Event's name stays within 253 characters.
fn stem(name: &str) -> &str {
    name[..name.floor_char_boundary(230)].trim_end_matches(['.', '-'])
}

/// Builds the Event.
pub fn event(said: Said<'_>, now: Timestamp) -> Event {
    let mut message = one_line(said.message);
    message.truncate(message.floor_char_boundary(LONGEST));
    let name = said.regarding.name.as_deref().unwrap_or_default();
    Event {
        metadata: ObjectMeta {
            name: Some(format!("{}.{:x}", stem(name), now.as_nanosecond())),
            namespace: said.regarding.namespace.clone(),
            ..ObjectMeta::default()
        },
        event_time: Some(MicroTime(now)),
        type_: Some(if said.is_warning { "Warning" } else { "Normal" }.to_owned()),
        reason: Some(said.reason.chars().take(128).collect()),
        note: Some(message),
        action: Some("Federate".to_owned()),
        reporting_controller: Some(MANAGER.to_owned()),
        reporting_instance: Some(said.replica.chars().take(128).collect()),
        regarding: Some(said.regarding),
        ..Event::default()
    }
}

/// Builds an Event's object reference to a pod. Without the UID, `kubectl describe pod` does not show the Event.
pub fn about_pod(pod: &PodKey, uid: Option<String>) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Pod".to_owned()),
        namespace: Some(pod.namespace.to_string()),
        name: Some(pod.name.clone()),
        uid,
        ..ObjectReference::default()
    }
}

/// Writes an Event, in the namespace of the object that it is about.
///
/// # Errors
/// When the request fails.
pub async fn tell(client: &Client, said: Said<'_>) -> kube::Result<Event> {
    let event = event(said, Timestamp::now());
    let namespace = event.metadata.namespace.as_deref().unwrap_or_default();
    let events: Api<Event> = Api::namespaced(client.clone(), namespace);
    let params = PostParams { field_manager: Some(MANAGER.to_owned()), ..PostParams::default() };
    events.create(&params, &event).await
}

/// Records Events about the agent itself, on its pod.
#[derive(Clone)]
pub struct Bell {
    client: Client,
    pod: PodKey,
}

impl Bell {
    /// Creates a recorder for the agent in this pod.
    #[must_use]
    pub fn new(client: Client, pod: PodKey) -> Self {
        Bell { client, pod }
    }

    /// Records a warning. If that fails the Event is dropped; the log has the same message.
    pub async fn warn(&self, reason: &str, message: &str) {
        let (regarding, message) = (about_pod(&self.pod, None), message.to_owned());
        let said = Said { regarding, is_warning: true, reason, message, replica: &self.pod.name };
        match timeout(REQUEST, tell(&self.client, said)).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => {
                tracing::warn!(error = %super::why(&error), "cannot write an event about the agent");
            }
            Err(_) => {
                tracing::warn!("cannot write an event about the agent: the API server is not responding")
            }
        }
    }
}
