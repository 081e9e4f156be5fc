//! The `spec` of each kind, with the defaults and checks that an API server would apply.
//!
//! An unknown field is an error: a misspelt `hostname` or `validation` would otherwise open a listener to more clients.

mod defaults;

use crate::label_selector::LabelSelector;
use sealane_ingress::hostname::HostPattern;
use sealane_route::object::read;
use sealane_route::validation::{SpecError, ensure};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::num::NonZeroU16;

/// The maximum number of listeners in one Gateway or ListenerSet, as in the standard.
const MAX_LISTENERS: usize = 64;

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct ObjectRef {
    #[serde(default)]
    pub(crate) group: String,
    pub(crate) kind: Option<String>,
    pub(crate) namespace: Option<String>,
    pub(crate) name: String,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct ClassSpec {
    controller_name: String,
    description: Option<String>,
    pub(crate) parameters_ref: Option<ObjectRef>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct GatewaySpec {
    gateway_class_name: String,
    pub(crate) listeners: Vec<ListenerSpec>,
    pub(crate) addresses: Vec<AddressSpec>,
    pub(crate) infrastructure: InfrastructureSpec,
    pub(crate) allowed_listeners: AllowedListeners,
    pub(crate) tls: GatewayTls,
    default_scope: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct AddressSpec {
    pub(crate) r#type: Option<String>,
    pub(crate) value: Option<String>,
    pub(crate) routability: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct InfrastructureSpec {
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
    pub(crate) parameters_ref: Option<ObjectRef>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct AllowedListeners {
    pub(crate) namespaces: AllowedNamespaces,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct AllowedNamespaces {
    pub(crate) from: Option<FromNamespaces>,
    pub(crate) selector: Option<LabelSelector>,
}

#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
pub(crate) enum FromNamespaces {
    All,
    Selector,
    Same,
    None,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct GatewayTls {
    pub(crate) backend: GatewayBackendTls,
    pub(crate) frontend: FrontendTls,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct GatewayBackendTls {
    pub(crate) client_certificate_ref: Option<ObjectRef>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct FrontendTls {
    default: PortTls,
    per_port: Vec<PortOverride>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct PortOverride {
    port: u16,
    tls: PortTls,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct PortTls {
    validation: Option<FrontendValidation>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct FrontendValidation {
    pub(crate) ca_certificate_refs: Vec<ObjectRef>,
    mode: Option<ValidationMode>,
}

#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
enum ValidationMode {
    AllowValidOnly,
    AllowInsecureFallback,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct ListenerSetSpec {
    parent_ref: ObjectRef,
    pub(crate) listeners: Vec<ListenerSpec>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct ListenerSpec {
    pub(crate) name: String,
    pub(crate) hostname: Option<String>,
    pub(crate) port: NonZeroU16,
    pub(crate) protocol: String,
    pub(crate) tls: Option<ListenerTls>,
    #[serde(default)]
    pub(crate) allowed_routes: AllowedRoutes,
    pub(crate) filters: Option<Value>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct ListenerTls {
    pub(crate) mode: Option<TlsMode>,
    pub(crate) certificate_refs: Vec<ObjectRef>,
    pub(crate) options: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
pub(crate) enum TlsMode {
    Terminate,
    Passthrough,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct AllowedRoutes {
    pub(crate) namespaces: AllowedNamespaces,
    pub(crate) kinds: Vec<RouteGroupKind>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct RouteGroupKind {
    pub(crate) group: Option<String>,
    pub(crate) kind: String,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct BackendTlsSpec {
    target_refs: Vec<PolicyTargetRef>,
    pub(crate) validation: BackendValidation,
    #[serde(default)]
    options: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct PolicyTargetRef {
    #[serde(default)]
    group: String,
    kind: String,
    name: String,
    section_name: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct BackendValidation {
    pub(crate) ca_certificate_refs: Vec<ObjectRef>,
    #[serde(rename = "wellKnownCACertificates")]
    well_known_ca_certificates: String,
    pub(crate) hostname: String,
    pub(crate) subject_alt_names: Vec<SubjectAltName>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(tag = "type", deny_unknown_fields)]
pub(crate) enum SubjectAltName {
    Hostname {
        hostname: String,
    },
    #[serde(rename = "URI")]
    Uri {
        uri: String,
    },
}

impl GatewaySpec {
    pub(crate) fn parse(spec: &Value) -> Result<Self, SpecError> {
        let spec: Self = read(spec, "spec")?;
        ensure(!spec.gateway_class_name.is_empty(), "spec.gatewayClassName", "is required")?;
        let is_default = spec.default_scope.as_deref().is_some_and(|scope| scope != "None");
        ensure(!is_default, "spec.defaultScope", "is not supported: name the Gateway in each route")?;
        check_listeners(&spec.listeners)?;
        Ok(spec)
    }
}

impl ListenerSetSpec {
    pub(crate) fn parse(spec: &Value) -> Result<Self, SpecError> {
        let spec: Self = read(spec, "spec")?;
        check_listeners(&spec.listeners)?;
        Ok(spec)
    }
}

fn check_listeners(listeners: &[ListenerSpec]) -> Result<(), SpecError> {
    let limit = format!("must have from 1 to {MAX_LISTENERS} listeners");
    ensure((1..=MAX_LISTENERS).contains(&listeners.len()), "spec.listeners", limit)?;
    for (at, ListenerSpec { name, .. }) in listeners.iter().enumerate() {
        let field = format!("spec.listeners[{at}].name");
        let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte));
        ensure(is_name && !name.is_empty(), &field, "must consist of letters, digits, - and .")?;
        ensure(listeners[..at].iter().all(|earlier| earlier.name != *name), &field, "must be unique")?;
    }
    Ok(())
}

impl BackendTlsSpec {
    pub(crate) fn parse(spec: &Value) -> Result<Self, SpecError> {
        let spec: Self = read(spec, "spec")?;
        let is_service = |target: &PolicyTargetRef| target.group.is_empty() && target.kind == "Service";
        let has_services = !spec.target_refs.is_empty() && spec.target_refs.iter().all(is_service);
        ensure(has_services, "spec.targetRefs", "must name Services, and no other kind")?;
        ensure(spec.options.is_empty(), "spec.options", "is not supported")?;
        let BackendValidation { hostname, ca_certificate_refs, well_known_ca_certificates, .. } =
            &spec.validation;
        let is_name = HostPattern::parse(hostname).is_ok() && !hostname.starts_with('*');
        ensure(is_name, "spec.validation.hostname", "must be a DNS name without a wildcard")?;
        ensure(
            well_known_ca_certificates == if ca_certificate_refs.is_empty() { "System" } else { "" },
            "spec.validation",
            "needs either caCertificateRefs, or wellKnownCACertificates: System",
        )?;
        Ok(spec)
    }
}

impl FrontendTls {
    /// The validation of client certificates on a port. An override without `validation` turns it off.
    pub(crate) fn validation(&self, port: u16) -> Option<&FrontendValidation> {
        let own = self.per_port.iter().find(|entry| entry.port == port);
        own.map_or(&self.default, |entry| &entry.tls).validation.as_ref()
    }

    pub(crate) fn validations(&self) -> impl Iterator<Item = &FrontendValidation> {
        let all = self.per_port.iter().map(|entry| &entry.tls).chain([&self.default]);
        all.filter_map(|tls| tls.validation.as_ref())
    }

    pub(crate) fn has_insecure_fallback(&self) -> bool {
        self.validations().any(FrontendValidation::is_optional)
    }
}

impl FrontendValidation {
    pub(crate) fn is_optional(&self) -> bool {
        self.mode == Some(ValidationMode::AllowInsecureFallback)
    }
}
