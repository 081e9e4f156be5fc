//! What a route attaches to: one port of a Service or of a Gateway.

use crate::field::Field;
use crate::inventory::ServiceRef;
use crate::manifest::{GATEWAY_VERSION, manifest, reference};
use crate::protocol::PortProtocol;
use serde_json::{Value, json};
use std::fmt;

/// The Service or the Gateway, and the port, that a route steers.
#[derive(Debug, Clone)]
pub(crate) struct RouteParent {
    pub(crate) target: ParentTarget,
    /// `None` if the input lacks the Service.
    pub(crate) port: Option<u16>,
    /// The protocol of a Service's port.
    pub(crate) protocol: Option<PortProtocol>,
    /// The route's namespace. If it is not the Service's, the route holds only for the callers in it.
    pub(crate) namespace: String,
    /// The route's name.
    pub(crate) name: String,
}

#[derive(Debug, Clone)]
pub(crate) enum ParentTarget {
    Service(ServiceRef),
    Gateway(GatewayParent),
}

/// Listeners of a Gateway that have the same port and protocol.
#[derive(Debug, Clone)]
pub(crate) struct GatewayParent {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) listeners: Vec<String>,
    /// The route's host names; none for all.
    pub(crate) hostnames: Vec<String>,
    pub(crate) is_https: bool,
}

impl fmt::Display for ParentTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ParentTarget::Service(service) => service.fmt(f),
            ParentTarget::Gateway(gateway) => write!(f, "Gateway {}/{}", gateway.namespace, gateway.name),
        }
    }
}

impl RouteParent {
    pub(crate) fn service(&self) -> Option<&ServiceRef> {
        if let ParentTarget::Service(service) = &self.target { Some(service) } else { None }
    }

    pub(crate) fn gateway(&self) -> Option<&GatewayParent> {
        if let ParentTarget::Gateway(gateway) = &self.target { Some(gateway) } else { None }
    }

    pub(crate) fn hostnames(&self) -> &[String] {
        self.gateway().map_or(&[], |gateway| &gateway.hostnames)
    }

    pub(super) fn is_consumer_route(&self) -> bool {
        self.service().is_some_and(|service| service.namespace != self.namespace)
    }

    pub(super) fn report_unknown_ports(&self, field: &Field<'_>) {
        if self.port.is_none() && !field.object.has_errors() {
            field.warn(format!(
                "the input lacks {}: check that the route suits the protocols of its ports",
                self.target
            ));
        }
    }

    pub(super) fn route(&self, kind: &str, name: &str, rules: &[Value]) -> Value {
        let parents = match &self.target {
            ParentTarget::Service(service) => vec![reference(service, self.port, &self.namespace)],
            ParentTarget::Gateway(gateway) => {
                let namespace = Some(&gateway.namespace).filter(|own| **own != self.namespace);
                let parent = |listener| json!({"kind": "Gateway", "namespace": namespace, "name": gateway.name, "sectionName": listener});
                gateway.listeners.iter().map(parent).collect()
            }
        };
        let spec = json!({"parentRefs": parents, "hostnames": self.hostnames(), "rules": rules});
        manifest(GATEWAY_VERSION, kind, (&self.namespace, name), spec)
    }
}
