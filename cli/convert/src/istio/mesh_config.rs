//! The mesh's settings in an IstioOperator or in Istio's ConfigMap, and the external authorizers among its `extensionProviders`.

use super::NETWORKING;
use crate::field::{Field, InputObject};
use crate::inventory::{Inventory, list};
use sealane_agent_source::manifests::untyped_objects::ManifestText;
use sealane_core::name::ServiceKey;
use sealane_route::access::{Authorizer, AuthorizerKind, AuthorizerProtocol, is_authorizer_header};
use serde_json::{Value, json};
use std::time::Duration;

/// The fields of a provider that can be left out without admitting more, and what differs then.
const OMITTED_FIELDS: [(&str, &str); 4] = [
    ("failOpen", "requests get 503 while the authorizer fails"),
    ("statusOnError", "the status is always 503"),
    ("headersToDownstreamOnDeny", "a refusal's other headers reach the client too"),
    ("clearRouteCache", "the authorizer cannot change a request's route"),
];

pub(super) struct MeshConfig<'a> {
    pub(super) object: &'a InputObject,
    pub(super) value: Value,
}

impl<'a> MeshConfig<'a> {
    pub(super) fn read_all(inventory: &Inventory<'a>) -> Vec<Self> {
        let mut configs = Vec::new();
        for operator in inventory.all("install.istio.io", "IstioOperator") {
            let spec = &operator.value["spec"];
            configs.extend(
                [&spec["meshConfig"], &spec["values"]["meshConfig"]].map(|it| (operator, it.clone())),
            );
        }
        for map in inventory.all("", "ConfigMap").into_iter().filter(|map| map.name.starts_with("istio")) {
            let Some(text) = map.value["data"]["mesh"].as_str() else { continue };
            let text = ManifestText::decode(text.as_bytes().to_vec());
            match text.objects().ok().and_then(|objects| objects.first()?.parse().ok()) {
                Some(config) => configs.push((map, config)),
                None => {
                    map.root().get("data").get("mesh").warn("is not valid YAML, so its settings are unknown")
                }
            }
        }
        for (object, config) in &configs {
            let root = config["rootNamespace"].as_str().filter(|root| !root.is_empty());
            if let Some(root) = root.filter(|root| *root != inventory.options.istio_root_namespace) {
                object.root().fail(format!(
                    "the policies of {root} apply to all namespaces: pass --istio-root-namespace {root}"
                ));
            }
        }
        configs.into_iter().map(|(object, value)| MeshConfig { object, value }).collect()
    }
}

pub(super) struct ExtensionProviders(Vec<Value>);

impl ExtensionProviders {
    pub(super) fn new(configs: &[MeshConfig<'_>]) -> Self {
        ExtensionProviders(
            configs.iter().flat_map(|config| list(&config.value["extensionProviders"])).cloned().collect(),
        )
    }

    /// The authorizer that `field` names. The findings about the provider are reported at that field.
    pub(super) fn authorizer(&self, inventory: &Inventory<'_>, field: &Field<'_>) -> Option<Authorizer> {
        let name = field.required_text()?;
        let mut definitions = self.0.iter().filter(|provider| provider["name"] == name);
        let Some(definition) = definitions.next() else {
            field.fail(format!("needs the extension provider {name}: add the IstioOperator or the ConfigMap istio to the input"));
            return None;
        };
        if definitions.any(|other| other != definition) {
            field.fail(format!("the input has different extension providers named {name}"));
        }
        let value = json!({"apiVersion": "v1", "kind": "ExtensionProvider", "metadata": {"name": name}, "spec": definition});
        let provider = InputObject::new(value, "").inspect_err(|reason| field.fail(*reason)).ok()?;
        let authorizer = read_provider(inventory, &provider.access_spec());
        provider.report_unread();
        for (severity, path, reason) in provider.notes() {
            let reason = format!("{}: {reason}", path.replacen("spec", name, 1));
            field.note(severity, reason);
        }
        authorizer
    }
}

fn read_provider(inventory: &Inventory<'_>, provider: &Field<'_>) -> Option<Authorizer> {
    provider.get("name").accept();
    let kinds =
        [("envoyExtAuthzGrpc", AuthorizerProtocol::Grpc), ("envoyExtAuthzHttp", AuthorizerProtocol::Http)];
    let Some((kind, protocol)) = kinds.into_iter().find(|(kind, _)| provider.get(kind).is_set()) else {
        provider.reject("needs envoyExtAuthzGrpc or envoyExtAuthzHttp");
        return None;
    };
    let config = provider.get(kind);
    for (name, difference) in OMITTED_FIELDS {
        for field in config.get(name).unread() {
            field.accept();
            field.warn(format!("is left out: {difference}"));
        }
    }
    for field in config.get("includeAdditionalHeadersInCheck").unread() {
        field.accept();
        field.widens(
            "is left out: the authorizer gets no constant headers, and may decide differently without them",
        );
    }
    // Istio's default is ten minutes.
    let timeout = config.get("timeout").millis().map_or(Authorizer::MAX_TIMEOUT, Duration::from_millis);
    if timeout > Authorizer::MAX_TIMEOUT {
        config.get("timeout").warn(format!("is lowered to {:?}", Authorizer::MAX_TIMEOUT));
    }
    let request_headers = headers(
        &config,
        &["includeRequestHeadersInCheck", "includeHeadersInCheck"],
        &["host", "authorization"],
    );
    let response_headers = match protocol {
        AuthorizerProtocol::Http => headers(&config, &["headersToUpstreamOnAllow"], &[]),
        AuthorizerProtocol::Grpc => vec![Authorizer::ANY_HEADER.to_owned()],
    };
    let client_headers = match protocol {
        AuthorizerProtocol::Http => headers(&config, &["headersToDownstreamOnAllow"], &[]),
        AuthorizerProtocol::Grpc => vec!["set-cookie".to_owned()],
    };
    let path_prefix = config.get("pathPrefix").text().unwrap_or_default().to_owned();
    let port = config.get("port").require(config.get("port").integer());
    let (service, kind) = service(inventory, &config.get("service"))?;
    Some(Authorizer {
        timeout: timeout.min(Authorizer::MAX_TIMEOUT),
        path_prefix,
        request_headers,
        response_headers,
        client_headers,
        ..Authorizer::new(service, kind, port?, protocol)
    })
}

/// Whether a ServiceEntry leads this host to the loopback address, and so to the calling pod.
fn is_loopback(inventory: &Inventory<'_>, host: &str) -> bool {
    inventory.all(NETWORKING, "ServiceEntry").into_iter().map(|entry| &entry.value["spec"]).any(|spec| {
        let addresses = Vec::from_iter(list(&spec["endpoints"]).map(|endpoint| &endpoint["address"]));
        list(&spec["hosts"]).any(|own| own == host) && addresses == ["127.0.0.1"]
    })
}

/// What `[NAMESPACE/]HOST` names.
fn service(inventory: &Inventory<'_>, field: &Field<'_>) -> Option<(ServiceKey, AuthorizerKind)> {
    let text = field.required_text()?;
    let (namespace, host) = text.split_once('/').unwrap_or(("", text));
    if is_loopback(inventory, host) {
        return Some((
            ServiceKey::parse(&format!("default/{}", Authorizer::LOCALHOST)).ok()?,
            AuthorizerKind::Pod,
        ));
    }
    let service = inventory.resolve_host(host, namespace).and_then(|service| {
        let kind = if service.is_import { AuthorizerKind::ServiceImport } else { AuthorizerKind::Service };
        Some((ServiceKey::parse(&format!("{}/{}", service.namespace, service.name)).ok()?, kind))
    });
    if service.is_none() {
        field.fail("must be a Service, as in opa.auth.svc.cluster.local, or a ServiceEntry of the input for 127.0.0.1");
    }
    service
}

/// The header names of these lists, without those that are always sent.
fn headers(config: &Field<'_>, lists: &[&str], implied: &[&str]) -> Vec<String> {
    let mut names = Vec::new();
    for item in lists.iter().flat_map(|list| config.get(list).items()) {
        match item.required_text().map(str::to_ascii_lowercase) {
            Some(name) if implied.contains(&name.as_str()) || names.contains(&name) => {}
            Some(name) if is_authorizer_header(&name) => names.push(name),
            _ => item.fail(
                "must be a whole header name without a wildcard, and not a framing or connection header",
            ),
        }
    }
    names
}
