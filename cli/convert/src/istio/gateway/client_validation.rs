//! Istio's `MUTUAL` servers become a Gateway's `tls.frontend`.
//!
//! Istio validates clients for each server, and Gateway API for each port. So all listeners that terminate TLS on a port have the same roots, or none.

use super::{Listener, leave_out};
use crate::field::Field;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The fields that refuse some of the certificates that the roots have signed.
const CLIENT_RESTRICTIONS: [&str; 4] =
    ["subjectAltNames", "verifyCertificateSpki", "verifyCertificateHash", "caCrl"];

pub(super) fn is_mutual(server: &Field<'_>) -> bool {
    server.peek()["tls"]["mode"] == "MUTUAL"
}

fn config_map_name(gateway: &str, port: u16) -> String {
    format!("{gateway}-client-ca-{port}")
}

/// The credential with a `MUTUAL` server's roots; `None` if the server must be left out. `secret` has its certificate.
pub(super) fn read_ca<'a>(
    server: &Field<'a>,
    port: u16,
    secret: &'a str,
    listeners: &[Listener<'a>],
) -> Option<&'a str> {
    let tls = server.get("tls");
    if let Some(name) = CLIENT_RESTRICTIONS.into_iter().find(|name| !tls.get(name).unread().is_empty()) {
        return leave_out(server, &format!("tls.{name} restricts its clients, and has no counterpart"));
    }
    let named = tls.get("caCertCredentialName").text();
    let ca = named.unwrap_or(secret);
    if listeners
        .iter()
        .any(|other| other.port == port && !other.secrets.is_empty() && other.client_ca != Some(ca))
    {
        return leave_out(
            server,
            "client validation applies to a whole port, and another server there has none or other roots. \
             Move it to another port or Gateway, or give both the same tls.caCertCredentialName",
        );
    }
    let source = named.map_or_else(|| format!("the Secret {secret} or {secret}-cacert"), str::to_owned);
    tls.get("mode").warn(format!(
        "refuses all clients until you copy the roots from {source} to ca.crt of the ConfigMap {}/{}. \
         No revocation list is checked, and backends get no X-Forwarded-Client-Cert",
        server.object.namespace,
        config_map_name(&server.object.name, port),
    ));
    Some(ca)
}

/// The Gateway's `spec.tls`, if a listener validates clients. The CRD requires `default`, even if it is empty.
pub(super) fn gateway_tls(gateway: &str, listeners: &[Listener<'_>]) -> Option<Value> {
    let ports = BTreeSet::from_iter(listeners.iter().filter(|it| it.client_ca.is_some()).map(|it| it.port));
    let per_port = Vec::from_iter(ports.into_iter().map(|port| {
        let roots = json!({"group": "", "kind": "ConfigMap", "name": config_map_name(gateway, port)});
        json!({"port": port, "tls": {"validation": {"caCertificateRefs": [roots]}}})
    }));
    (!per_port.is_empty()).then(|| json!({"frontend": {"default": {}, "perPort": per_port}}))
}
