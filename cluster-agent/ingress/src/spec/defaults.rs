//! Fills in the defaults of Gateway API's CRDs, so that a file's `spec` equals the one that an API server stores for it.

use super::{FromNamespaces, GatewaySpec, ListenerSetSpec, ListenerSpec, TlsMode, ValidationMode};
use sealane_route::object::GATEWAY_GROUP;

fn or_default(field: &mut Option<String>, default: &str) {
    field.get_or_insert_with(|| default.to_owned());
}

impl GatewaySpec {
    pub(crate) fn fill_defaults(&mut self) {
        self.listeners.iter_mut().for_each(ListenerSpec::fill_defaults);
        self.addresses.iter_mut().for_each(|address| or_default(&mut address.r#type, "IPAddress"));
        self.allowed_listeners.namespaces.from.get_or_insert(FromNamespaces::None);
        if let Some(certificate) = &mut self.tls.backend.client_certificate_ref {
            or_default(&mut certificate.kind, "Secret");
        }
        let frontend = &mut self.tls.frontend;
        let ports = frontend.per_port.iter_mut().map(|entry| &mut entry.tls).chain([&mut frontend.default]);
        for validation in ports.filter_map(|tls| tls.validation.as_mut()) {
            validation.mode.get_or_insert(ValidationMode::AllowValidOnly);
        }
    }
}

impl ListenerSetSpec {
    pub(crate) fn fill_defaults(&mut self) {
        self.listeners.iter_mut().for_each(ListenerSpec::fill_defaults);
        or_default(&mut self.parent_ref.kind, "Gateway");
        if self.parent_ref.group.is_empty() {
            GATEWAY_GROUP.clone_into(&mut self.parent_ref.group);
        }
    }
}

impl ListenerSpec {
    fn fill_defaults(&mut self) {
        self.allowed_routes.namespaces.from.get_or_insert(FromNamespaces::Same);
        self.allowed_routes.kinds.iter_mut().for_each(|kind| or_default(&mut kind.group, GATEWAY_GROUP));
        if let Some(tls) = &mut self.tls {
            tls.mode.get_or_insert(TlsMode::Terminate);
            tls.certificate_refs
                .iter_mut()
                .for_each(|certificate| or_default(&mut certificate.kind, "Secret"));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::IngressObject;
    use crate::inputs::IngressKind;
    use serde_json::json;

    #[test]
    fn defaults_of_the_api_server_are_no_other_content() {
        let listener = json!({"name": "a", "port": 443, "protocol": "HTTPS",
            "tls": {"certificateRefs": [{"name": "tls"}]}, "allowedRoutes": {"kinds": [{"kind": "HTTPRoute"}]}});
        let stored_listener = |from: &str| {
            json!({"name": "a", "port": 443, "protocol": "HTTPS",
                "tls": {"mode": "Terminate", "certificateRefs": [{"group": "", "kind": "Secret", "name": "tls"}]},
                "allowedRoutes": {"namespaces": {"from": from},
                    "kinds": [{"group": "gateway.networking.k8s.io", "kind": "HTTPRoute"}]}})
        };
        let ca = json!([{"group": "", "kind": "ConfigMap", "name": "ca"}]);
        let gateway = json!({"gatewayClassName": "sealane", "addresses": [{"value": "10.0.0.1"}], "allowedListeners": {},
            "tls": {"backend": {"clientCertificateRef": {"name": "tls"}},
                "frontend": {"default": {"validation": {"caCertificateRefs": ca}}}}});
        let stored_gateway = json!({"gatewayClassName": "sealane", "addresses": [{"type": "IPAddress", "value": "10.0.0.1"}],
            "allowedListeners": {"namespaces": {"from": "None"}},
            "tls": {"backend": {"clientCertificateRef": {"group": "", "kind": "Secret", "name": "tls"}},
                "frontend": {"default": {"validation": {"caCertificateRefs": ca, "mode": "AllowValidOnly"}}}}});
        let stored_set =
            json!({"parentRef": {"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "public"}});
        for (kind, mut written, mut stored) in [
            (IngressKind::Gateway, gateway, stored_gateway),
            (IngressKind::ListenerSet, json!({"parentRef": {"name": "public"}}), stored_set),
        ] {
            written["listeners"] = json!([listener]);
            for (from, is_same) in [("Same", true), ("All", false)] {
                stored["listeners"] = json!([stored_listener(from)]);
                let object = IngressObject::parse(kind, &json!({"spec": stored}));
                assert_eq!(object.error(), None);
                assert_eq!(object.has_content_of(&json!({"spec": written})), is_same, "{kind:?} {from}");
            }
        }
    }
}
