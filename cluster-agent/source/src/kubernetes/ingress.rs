//! The watches that only Gateways need, and the decision when their lists are complete.

use super::collection::{Collection, is_only_for_gateways};
use super::event::ListWatchEvent;
use super::first_list::FirstList;
use super::list_watch::follow_in;
use super::partial_object::{SlimMetadata, SlimObject};
use futures::stream::{BoxStream, StreamExt};
use kube::Client;
use sealane_agent_ingress::inputs::{IngressKind, IngressNamespaces, IngressOptions};
use sealane_agent_model::index::{FieldError, FieldErrors, IndexedObject, IngressSync};
use sealane_core::kind::Kind;
use sealane_route::kind::ObjectKind;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use std::collections::BTreeSet;
use tokio::sync::watch;

/// `KIND` is an index into [`IngressKind::ALL`]. It has no `Debug`, because it may hold a private key.
#[derive(Clone)]
struct UntypedObject<const KIND: usize> {
    metadata: SlimMetadata,
    whole: Value,
}

impl<'de, const KIND: usize> Deserialize<'de> for UntypedObject<KIND> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let whole = Value::deserialize(deserializer)?;
        let metadata = SlimMetadata::deserialize(&whole["metadata"]).map_err(serde::de::Error::custom)?;
        Ok(UntypedObject { metadata, whole })
    }
}

impl<const KIND: usize> SlimObject for UntypedObject<KIND> {
    const KIND: Kind = IngressKind::ALL[KIND].kind();

    fn metadata(&self) -> &SlimMetadata {
        &self.metadata
    }

    fn into_indexed(self, _: &mut FieldErrors) -> Result<Option<IndexedObject>, FieldError> {
        Ok(IndexedObject::of_ingress(IngressKind::ALL[KIND], &self.whole))
    }
}

/// What the agent watches only for Gateways. The parameters of a GatewayClass may be in the agent's own namespace.
pub(super) fn collections(options: &IngressOptions) -> Vec<Collection> {
    let of_kind = |kind: IngressKind| {
        let namespaces: BTreeSet<_> = match (kind, &options.namespaces) {
            (IngressKind::Secret, IngressNamespaces::Listed(listed)) => listed.iter().map(Some).collect(),
            (IngressKind::ConfigMap, IngressNamespaces::Listed(listed)) => {
                listed.iter().chain(&options.own_namespace).map(Some).collect()
            }
            _ => [None].into(),
        };
        let kind = kind.kind();
        namespaces.into_iter().map(move |namespace| Collection { kind, namespace: namespace.cloned() })
    };
    IngressKind::ALL.into_iter().flat_map(of_kind).collect()
}

/// The events of one of the [`collections`].
pub(super) fn stream(
    client: &Client,
    restored: &watch::Receiver<u64>,
    collection: &Collection,
) -> Option<BoxStream<'static, (Collection, ListWatchEvent)>> {
    let kind = IngressKind::of(collection.kind)?;
    let (client, restored, namespace) = (client.clone(), restored.clone(), collection.namespace.clone());
    Some(match kind {
        IngressKind::GatewayClass => follow_in::<UntypedObject<0>>(client, restored, namespace).boxed(),
        IngressKind::Gateway => follow_in::<UntypedObject<1>>(client, restored, namespace).boxed(),
        IngressKind::ListenerSet => follow_in::<UntypedObject<2>>(client, restored, namespace).boxed(),
        IngressKind::BackendTlsPolicy => follow_in::<UntypedObject<3>>(client, restored, namespace).boxed(),
        IngressKind::Secret => follow_in::<UntypedObject<4>>(client, restored, namespace).boxed(),
        IngressKind::ConfigMap => follow_in::<UntypedObject<5>>(client, restored, namespace).boxed(),
    })
}

/// Whether a translation without the objects of this extension kind would be wrong.
pub(super) fn needs(kind: Kind) -> bool {
    is_only_for_gateways(kind) || ObjectKind::of(kind).is_some() || kind == Kind::ReferenceGrant
}

pub(super) fn forbidden_message(collection: &Collection) -> String {
    let place =
        collection.namespace.as_ref().map(|name| format!(" in the namespace {name}")).unwrap_or_default();
    let resource = collection.kind.resource();
    format!(
        "this agent may not list {resource}{place}, so Gateways{place} get no updates: its role needs list and watch"
    )
}

/// How much of what Gateways need has been listed.
pub(super) fn sync<'a>(lists: impl Iterator<Item = (&'a Collection, FirstList)>) -> IngressSync {
    let mut forbidden = BTreeSet::new();
    for (collection, list) in lists.filter(|(collection, _)| needs(collection.kind)) {
        // Every installation of Gateway API has these.
        let is_required = matches!(collection.kind, Kind::GatewayClass | Kind::Gateway | Kind::HttpRoute);
        match (list, &collection.namespace) {
            (FirstList::Complete, _) => {}
            (FirstList::Absent, _) if !is_required => {}
            (FirstList::Forbidden, Some(namespace)) => drop(forbidden.insert(namespace.clone())),
            _ => return IngressSync::Listing,
        }
    }
    if forbidden.is_empty() { IngressSync::Complete } else { IngressSync::Forbidden(forbidden) }
}
