//! Tests from YAML to the result, and their helpers. Every input has the Service `shop/cart`.

mod access;
mod access_differences;
mod egress;
mod gateway;
mod input;
mod istio_access;
mod istio_model;
mod missing_service;
mod order;
pub(crate) mod scale;
mod traffic;
mod widening;

use crate::{Conversion, Options, Severity, convert};
use sealane_agent_source::manifests::validate::validate;
use serde_json::Value;
use std::path::Path;

const CART: &str = "Service cart {selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 8080, nodePort: 30080}]}";

fn options() -> Options {
    Options {
        namespace: "shop".to_owned(),
        trust_domain: "cluster.local".to_owned(),
        istio_root_namespace: "istio-system".to_owned(),
        linkerd_egress_namespace: "linkerd-egress".to_owned(),
        agent_namespace: "sealane-system".to_owned(),
        converts_gateways: true,
        converts_egress: true,
    }
}

fn yaml(text: &str) -> Value {
    serde_saphyr::from_str(text).unwrap()
}

/// Expands `[GROUP:]KIND [NAMESPACE/]NAME SPEC` to a manifest. A text that begins with a brace is one already.
fn manifest(short: &str) -> String {
    if short.starts_with('{') {
        return short.to_owned();
    }
    let [kind, name, spec] = short.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{short}") };
    let (group, kind) = kind.split_once(':').unwrap_or(("", kind));
    let version = match (group, kind) {
        ("linkerd", "ServiceProfile") => "linkerd.io/v1alpha2",
        ("linkerd", _) => "policy.linkerd.io/v1beta3",
        ("consul", _) => "consul.hashicorp.com/v1alpha1",
        (_, "Service") => "v1",
        (_, "IstioOperator") => "install.istio.io/v1alpha1",
        (_, "Deployment") => "apps/v1",
        (_, "AuthorizationPolicy" | "PeerAuthentication" | "RequestAuthentication") => {
            "security.istio.io/v1beta1"
        }
        (_, "TrafficSplit") => "split.smi-spec.io/v1alpha4",
        (_, "TrafficTarget") => "access.smi-spec.io/v1alpha3",
        (_, "HTTPRouteGroup" | "TCPRoute") => "specs.smi-spec.io/v1alpha4",
        _ => "networking.istio.io/v1alpha3",
    };
    let (namespace, name) = name.split_once('/').unwrap_or(("shop", name));
    format!(
        "{{apiVersion: {version}, kind: {kind}, metadata: {{name: {name}, namespace: {namespace}}}, spec: {spec}}}"
    )
}

fn converted(objects: &[&str]) -> Conversion {
    converted_with(objects, &options())
}

/// Converts the objects, and checks that the result is valid.
fn converted_with(objects: &[&str], options: &Options) -> Conversion {
    let text = [CART].iter().chain(objects).map(|short| manifest(short)).collect::<Vec<_>>().join("\n---\n");
    let conversion = convert(vec![("in.yaml".to_owned(), text.into_bytes())], options).unwrap();
    for object in &conversion.objects {
        let validated =
            validate(Path::new("-"), serde_saphyr::to_string(object).unwrap().into_bytes(), |_| None)
                .unwrap();
        assert_eq!(validated[0].errors.clone().unwrap_or_default(), [], "{object}");
    }
    conversion
}

impl Conversion {
    fn spec(&self, kind: &str, name: &str) -> &Value {
        let found = self.objects.iter().find(|it| it["kind"] == kind && it["metadata"]["name"] == name);
        &found.unwrap_or_else(|| panic!("no {kind} {name}: {self:#?}"))["spec"]
    }

    /// Asserts the fields of all findings. An error's begins with `!`.
    #[track_caller]
    fn assert_findings(&self, expected: &[&str]) -> &Self {
        let mark = |severity| if severity == Severity::Error { "!" } else { "" };
        let found = self
            .findings
            .iter()
            .map(|it| format!("{}{}", mark(it.severity), it.field.as_deref().unwrap_or_default()));
        assert_eq!(found.collect::<Vec<_>>(), expected, "{:#?}", self.findings);
        self
    }
}
