//! Converts between the key of an indexed object and its kind, namespace and name.

use super::{GrantKey, IndexedObjectKey, PolicyKey, SliceKey};
use sealane_agent_ingress::inputs::{IngressKind, ObjectName};
use sealane_core::kind::Kind;
use sealane_core::name::{Namespace, PodKey, ServiceKey, ServiceName};
use sealane_route::kind::ObjectKind;
use sealane_route::object::ObjectKey;

impl IndexedObjectKey {
    /// The key of an object; `None` for an invalid name, or a kind that the index does not hold. A cluster-scoped kind
    /// ignores `namespace`.
    #[must_use]
    pub fn new(kind: Kind, namespace: &str, name: &str) -> Option<Self> {
        let namespace = || Namespace::parse(namespace).ok();
        let service = || Some(ServiceKey { namespace: namespace()?, name: ServiceName::parse(name).ok()? });
        let policy = || Some(PolicyKey { namespace: namespace()?, name: name.to_owned() });
        let name = name.to_owned();
        if let Some(ingress) = IngressKind::of(kind) {
            let namespace = if kind.is_namespaced() { namespace()?.to_string() } else { String::new() };
            return Some(Self::Ingress(ingress, ObjectName { namespace, name }));
        }
        Some(match kind {
            Kind::Namespace => Self::Namespace(Namespace::parse(&name).ok()?),
            Kind::Node => Self::Node(name),
            Kind::ServiceExport => Self::Export(service()?),
            Kind::Service => Self::Service(service()?),
            Kind::Endpoints => Self::Endpoints(service()?),
            Kind::ForeignMesh => Self::ForeignMesh(service()?),
            Kind::ForeignService => Self::ForeignService(service()?),
            Kind::EndpointSlice => Self::Slice(SliceKey { namespace: namespace()?, name }),
            Kind::Pod => Self::Pod(PodKey { namespace: namespace()?, name: name.into() }),
            Kind::ReferenceGrant => Self::Grant(GrantKey { namespace: namespace()?, name }),
            Kind::AccessPolicy => Self::Policy(policy()?),
            Kind::EgressPolicy => Self::EgressPolicy(policy()?),
            _ => Self::Route(ObjectKey { kind: ObjectKind::of(kind)?, namespace: namespace()?, name }),
        })
    }

    /// The object's kind.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Self::Service(_) => Kind::Service,
            Self::Slice(_) => Kind::EndpointSlice,
            Self::Endpoints(_) => Kind::Endpoints,
            Self::Pod(_) => Kind::Pod,
            Self::Export(_) => Kind::ServiceExport,
            Self::Namespace(_) => Kind::Namespace,
            Self::Node(_) => Kind::Node,
            Self::Policy(_) => Kind::AccessPolicy,
            Self::EgressPolicy(_) => Kind::EgressPolicy,
            Self::Route(key) => key.kind.kind(),
            Self::Ingress(kind, _) => kind.kind(),
            Self::Grant(_) => Kind::ReferenceGrant,
            Self::ForeignMesh(_) => Kind::ForeignMesh,
            Self::ForeignService(_) => Kind::ForeignService,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_that_the_agent_reads_has_a_key() {
        for kind in Kind::ALL {
            let key = IndexedObjectKey::new(kind, "shop", "web");
            let name = if kind.is_namespaced() { "shop/web" } else { "web" };
            let expected = kind.is_read_from_manifests().then(|| (kind, format!("{kind} {name}")));
            assert_eq!(key.map(|key| (key.kind(), key.to_string())), expected);
        }
    }
}
