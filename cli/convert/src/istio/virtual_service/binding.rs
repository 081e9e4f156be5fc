//! Finds the listeners that a VirtualService binds to.

use crate::field::{Field, InputObject};
use crate::inventory::list;
use crate::istio::gateway::{Gateways, ListenerKind, MAX_PARENT_REFS, host_pattern};
use crate::routes::{GatewayParent, ParentTarget, RouteParent};
use sealane_route::hostname::HostPattern;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The limit of an HTTPRoute's CRD.
const MAX_HOSTNAMES: usize = 16;

/// The namespace and name of the Gateway in `NAME`, `NAMESPACE/NAME` or `NAME.NAMESPACE...`; `None` for `mesh`.
pub(super) fn gateway_name<'a>(field: &Field<'a>) -> Option<(&'a str, &'a str)> {
    let (text, own) =
        (field.required_text().filter(|text| *text != "mesh")?, field.object.namespace.as_str());
    Some(match (text.split_once('/'), text.split_once('.')) {
        (Some((".", name)), _) => (own, name),
        (Some(qualified), _) => qualified,
        (None, Some((name, rest))) => (rest.split('.').next()?, name),
        (None, None) => (own, text),
    })
}

/// Whether an HTTP rule refuses requests.
pub(super) fn is_refusal(direct_response: &Value, fault: &Value) -> bool {
    !direct_response.is_null() || matches!(fault["abort"]["httpStatus"].as_u64(), Some(401 | 403))
}

/// The listeners of one port and kind that a VirtualService binds to.
#[derive(Default)]
struct BoundListeners {
    names: BTreeSet<String>,
    hostnames: BTreeSet<String>,
}

pub(super) struct GatewayBinder<'a, 'b> {
    gateways: &'b Gateways<'a>,
    /// The VirtualService that takes precedence for each Gateway, port and host name.
    owners: BTreeMap<(String, u16, HostPattern), &'a InputObject>,
}

impl<'a, 'b> GatewayBinder<'a, 'b> {
    pub(super) fn new(gateways: &'b Gateways<'a>) -> Self {
        GatewayBinder { gateways, owners: BTreeMap::new() }
    }

    /// The parents for an item of `spec.gateways`.
    pub(super) fn parents(&mut self, reference: &Field<'a>) -> Vec<(ListenerKind, RouteParent)> {
        let (Some((namespace, name)), object) = (gateway_name(reference), reference.object) else {
            return Vec::new();
        };
        let mut parents = Vec::new();
        for ((port, kind), bound) in self.bind(reference, namespace, name) {
            let (listeners, mut hostnames) = (Vec::from_iter(bound.names), Vec::from_iter(bound.hostnames));
            if kind == ListenerKind::Tcp || hostnames.iter().any(String::is_empty) {
                hostnames.clear();
            }
            if kind == ListenerKind::TlsTerminate && hostnames.is_empty() {
                reference.warn(format!("gets no route on port {port}: a TLSRoute needs host names"));
                continue;
            }
            for hostnames in hostnames.chunks(MAX_HOSTNAMES).chain(hostnames.is_empty().then_some(&[][..])) {
                for listeners in listeners.chunks(MAX_PARENT_REFS) {
                    let target = ParentTarget::Gateway(GatewayParent {
                        namespace: namespace.to_owned(),
                        name: name.to_owned(),
                        listeners: listeners.to_vec(),
                        hostnames: hostnames.to_vec(),
                        is_https: kind == ListenerKind::Https,
                    });
                    let (namespace, name) =
                        (object.namespace.clone(), format!("{}-{name}-{port}", object.name));
                    parents.push((
                        kind,
                        RouteParent { target, port: Some(port), protocol: None, namespace, name },
                    ));
                }
            }
        }
        parents
    }

    fn bind(
        &mut self,
        reference: &Field<'a>,
        namespace: &'a str,
        name: &'a str,
    ) -> BTreeMap<(u16, ListenerKind), BoundListeners> {
        let (mut bound, object) = (BTreeMap::<_, BoundListeners>::new(), reference.object);
        let (gateway, spec) = (format!("Gateway {namespace}/{name}"), object.traffic_spec());
        let Some(listeners) = self.gateways.get(&(namespace, name)) else {
            reference.warn(format!("gets no route: {gateway} is not in the input, or is not converted"));
            return bound;
        };
        let scopes = spec.get("exportTo").texts();
        if !scopes.is_empty() && !scopes.contains(&"*") {
            spec.get("exportTo").warn(format!(
                "is ignored for {gateway}: remove these routes if they were hidden from Istio's gateway"
            ));
        }
        for field in spec.get("hosts").items() {
            let Some(host) = read_host(&field) else { continue };
            for listener in listeners {
                let Some(served) = listener.serves(&object.namespace, &host) else { continue };
                let of_port = bound.entry((listener.port, listener.kind)).or_default();
                of_port.names.insert(listener.name.clone());
                of_port.hostnames.insert(served.as_str().to_owned());
                if matches!(listener.kind, ListenerKind::Http | ListenerKind::Https)
                    && spec.get("http").is_set()
                {
                    claim_host(
                        &field,
                        self.owners.entry((gateway.clone(), listener.port, served)).or_insert(object),
                    );
                }
            }
        }
        if bound.is_empty() {
            reference.warn(format!(
                "gets no route: no converted server of {gateway} has these hosts for this namespace"
            ));
        }
        bound
    }
}

/// Istio completes a short name also for a Gateway.
fn read_host(field: &Field<'_>) -> Option<HostPattern> {
    match field.required_text()? {
        text if text.contains(['.', '*']) => host_pattern(field, text),
        name => host_pattern(field, &format!("{name}.{}.svc.cluster.local", field.object.namespace)),
    }
}

/// Reports that an older VirtualService has this host too. One that refuses requests becomes the `owner` for the later ones.
fn claim_host<'a>(host: &Field<'a>, owner: &mut &'a InputObject) {
    let refuses = |object: &InputObject| {
        list(&object.value["spec"]["http"]).any(|rule| is_refusal(&rule["directResponse"], &rule["fault"]))
    };
    if std::ptr::eq(*owner, host.object) {
        return;
    }
    let reason = format!(
        "is also a host of {owner}: of their rules, the most specific match now wins, and not the older one"
    );
    if refuses(owner) {
        return host.widens(reason);
    }
    host.warn(reason);
    if refuses(host.object) {
        *owner = host.object;
    }
}
