//! What Istio's Sidecar object says about outside destinations.

use super::service_entry::ServiceEntry;
use crate::egress::{AllowedDestination, read_port};
use crate::field::{Field, InputObject};
use crate::scope::PodScope;
use sealane_route::access::PolicyMode;
use sealane_route::hostname::HostPattern;

pub(super) struct Sidecar<'a> {
    pub(super) spec: Field<'a>,
    pub(super) pods: PodScope,
    /// `None` if the mesh's `outboundTrafficPolicy` applies.
    pub(super) mode: Option<PolicyMode>,
    filters: Vec<HostFilter<'a>>,
}

/// An item of `egress[].hosts`.
struct HostFilter<'a> {
    /// A name, `*` for all, `.` for that of the pod, or `~` for none.
    namespace: &'a str,
    host: HostPattern,
    port: Option<u16>,
}

impl<'a> Sidecar<'a> {
    /// A Sidecar with an error imports nothing.
    pub(super) fn read(object: &'a InputObject) -> Self {
        let spec = object.traffic_spec();
        let selector = spec.get("workloadSelector");
        selector.allow_only(&["labels"]);
        let mut pods = PodScope::new(&object.namespace, selector.get("labels").labels());
        pods.reject_mesh_labels(&selector);
        let policy = spec.get("outboundTrafficPolicy");
        let mode = policy.is_set().then(|| match policy.get("mode").text() {
            Some("ALLOW_ANY") => PolicyMode::Audit,
            Some("REGISTRY_ONLY") | None => PolicyMode::Enforce,
            Some(_) => {
                policy.get("mode").fail("must be ALLOW_ANY or REGISTRY_ONLY");
                PolicyMode::Enforce
            }
        });
        let (listeners, mut filters) = (spec.get("egress").items(), Vec::new());
        for listener in &listeners {
            let port = listener.get("port");
            let port = if port.accept().is_null() { None } else { read_port(&port.get("number")) };
            filters.extend(listener.get("hosts").items().iter().filter_map(|it| HostFilter::read(it, port)));
        }
        if listeners.is_empty() {
            filters.push(HostFilter { namespace: "*", host: HostPattern::ANY, port: None });
        } else {
            spec.get("egress")
                .warn("limits only outside hosts: use AccessPolicies for the cluster's Services");
        }
        if object.has_errors() {
            filters.clear();
        }
        Sidecar { spec, pods, mode, filters }
    }

    pub(super) fn is_default(&self) -> bool {
        self.pods.labels.is_empty()
    }

    /// The destinations of an entry that the pods of `namespace` get.
    pub(super) fn imports(
        &self,
        entry: &ServiceEntry<'_>,
        namespace: Option<&str>,
    ) -> Vec<AllowedDestination> {
        let owner = entry.object.namespace.as_str();
        let filters = self.filters.iter().filter(|filter| match filter.namespace {
            "*" => true,
            "." => namespace == Some(owner),
            name => name == owner,
        });
        let imported = filters.flat_map(|filter| {
            entry.destinations(&filter.host).filter(|it| filter.port.is_none() || filter.port == it.port)
        });
        imported.collect()
    }
}

impl<'a> HostFilter<'a> {
    fn read(field: &Field<'a>, port: Option<u16>) -> Option<Self> {
        let text = field.required_text()?;
        let filter = text.split_once('/').and_then(|(namespace, host)| {
            let host = if host == "*" { HostPattern::ANY } else { HostPattern::parse(host).ok()? };
            (text == "~/*" || !text.starts_with('~')).then_some(HostFilter { namespace, host, port })
        });
        if filter.is_none() {
            field.fail("must be NAMESPACE/HOST, such as ./* or */api.example.com");
        }
        filter
    }
}
