//! A DestinationRule becomes a Service for each subset, and settings of TrafficPolicies.
//!
//! Istio applies the settings of the backend that a route has chosen. Sealane applies those of the dialled Service. So each
//! Service gets the settings of the backends that its requests reach.

mod settings;

use super::{NETWORKING, check_host};
use crate::field::{Field, InputObject};
use crate::inventory::{ServiceRef, list};
use crate::manifest::referenced_service;
use crate::output::Output;
use serde_json::{Value, json};
use settings::{Section, SectionKind, TrafficSettings};
use std::collections::{BTreeMap, BTreeSet};

/// The settings of hosts and of the subsets' Services.
pub(super) struct DestinationRules<'a>(BTreeMap<ServiceRef, TrafficSettings<'a>>);

/// A backend that the requests to one port of a Service can reach. A port is `None` if the input lacks the Service.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Destination {
    dialled_port: Option<u16>,
    backend: ServiceRef,
    port: Option<u16>,
}

#[derive(Default)]
struct ServiceRouting {
    destinations: BTreeSet<Destination>,
    /// The ports that have routes for all callers.
    routed_ports: BTreeSet<Option<u16>>,
    has_weighted_rule: bool,
}

impl<'a> DestinationRules<'a> {
    /// Reads all DestinationRules, and adds the Services of their subsets.
    pub(super) fn read(output: &mut Output<'a>) -> Self {
        let inventory = output.inventory;
        let with_service = |object: &'a InputObject| {
            let spec = object.traffic_spec();
            let host = spec.get("host");
            let service =
                host.required_text().and_then(|host| inventory.resolve_host(host, &object.namespace));
            if service.is_none() {
                spec.accept();
                host.warn("is not a Service of the cluster, so the object is not converted");
            }
            Some((spec, service?))
        };
        let mut all: Vec<_> =
            inventory.all(NETWORKING, "DestinationRule").into_iter().filter_map(with_service).collect();
        // Most callers get the oldest rule of the Service's namespace.
        all.sort_by_key(|(spec, service)| {
            (spec.get("workloadSelector").is_set(), spec.object.namespace != service.namespace)
        });
        let mut rules = DestinationRules(BTreeMap::new());
        all.iter().for_each(|(spec, service)| rules.read_rule(output, spec, service));
        rules.0.retain(|_, settings| !settings.source.has_errors());
        rules
    }

    fn read_rule(&mut self, output: &mut Output<'a>, spec: &Field<'a>, service: &ServiceRef) {
        check_host(&spec.get("host"));
        spec.get("exportTo").items().iter().for_each(|scope| _ = scope.accept_if(&["*"]));
        let mut policies = vec![(service.clone(), spec.get("trafficPolicy"))];
        for subset in spec.get("subsets").items() {
            subset.allow_only(&["name", "labels", "trafficPolicy"]);
            if let Some(name) = subset.get("name").required_text() {
                let derived = output.add_subset(&subset, service, name, subset.get("labels").labels());
                policies.extend(derived.map(|derived| (derived, subset.get("trafficPolicy"))));
            }
        }
        for (target, policy) in policies.into_iter().filter(|(_, policy)| policy.is_set()) {
            if spec.get("workloadSelector").is_set() {
                policy.accept();
                policy.warn("is left out: a TrafficPolicy cannot apply to only some callers");
            } else if let Some(first) = self.0.get(&target) {
                policy.accept();
                policy.warn(format!("is left out: that of {} takes precedence", first.source));
            } else {
                if service.namespace != spec.object.namespace {
                    policy.warn(format!("applies to the callers of all namespaces, because a TrafficPolicy is in that of {service}"));
                }
                self.0.insert(target, TrafficSettings::read(&policy, service));
            }
        }
    }

    /// Fills the TrafficPolicies. The VirtualServices must be converted before.
    pub(super) fn apply(&self, output: &mut Output<'a>) {
        let mut services = routing_by_service(output);
        let is_dialled = |it: &&ServiceRef| {
            !output.subset_parents.contains_key(it) || output.inventory.service(it).is_some()
        };
        for host in self.0.keys().filter(is_dialled) {
            services.entry(host.clone()).or_default();
        }
        for (service, mut routing) in services {
            let ports = self
                .http_ports(output, &service)
                .into_iter()
                .filter(|port| !routing.routed_ports.contains(port));
            routing.destinations.extend(ports.map(|port| Destination {
                dialled_port: port,
                backend: service.clone(),
                port,
            }));
            self.narrow_to_one_port(output, &service, &mut routing);
            for kind in SectionKind::ALL {
                self.apply_section(output, &service, &routing, kind);
            }
        }
        for section in self.0.values().flat_map(TrafficSettings::sections) {
            if !section.is_used.get() && !section.settings.is_empty() {
                section.source.warn("is left out: it applies to no request to an HTTP port");
            }
        }
    }

    /// The HTTP ports of a Service. Reports the settings that its other ports lose.
    fn http_ports(&self, output: &Output<'_>, service: &ServiceRef) -> Vec<Option<u16>> {
        let Some(found) = output.inventory.service(service) else { return vec![None] };
        let (http, others): (Vec<_>, Vec<_>) =
            found.protocols().into_iter().partition(|(_, protocol)| protocol.is_http());
        for (port, _) in others {
            for section in SectionKind::ALL
                .into_iter()
                .filter_map(|kind| self.section(output, service, Some(port), kind))
            {
                section.is_used.set(true);
                section.source.warn(format!("is left out for port {port}, which is not an HTTP port"));
            }
        }
        http.into_iter().map(|(port, _)| Some(port)).collect()
    }

    /// The section that Istio uses for a backend. A subset inherits its host's, unless it has settings for this port.
    fn section(
        &self,
        output: &Output<'_>,
        backend: &ServiceRef,
        port: Option<u16>,
        kind: SectionKind,
    ) -> Option<&Section<'a>> {
        let own = self.0.get(backend).filter(|own| own.has_port(port) || own.section(port, kind).is_some());
        let settings = own.or_else(|| self.0.get(output.subset_parents.get(backend)?))?;
        settings.section(port, kind).filter(|section| !section.settings.is_empty())
    }

    /// Names a port in the TrafficPolicy, if only one of several has settings.
    fn narrow_to_one_port(
        &self,
        output: &mut Output<'a>,
        service: &ServiceRef,
        routing: &mut ServiceRouting,
    ) {
        let with_section = |it: &Destination| {
            let section = SectionKind::ALL
                .into_iter()
                .find_map(|kind| self.section(output, &it.backend, it.port, kind));
            Some((it.dialled_port, section?))
        };
        let mut ports: BTreeMap<_, _> = routing.destinations.iter().filter_map(with_section).collect();
        if let Some((port, section)) = ports.pop_first()
            && ports.is_empty()
            && output.policy(service).is_empty()
            && routing.destinations.iter().any(|it| it.dialled_port != port)
        {
            routing.destinations.retain(|it| it.dialled_port == port);
            output.set_policy(&section.source, service, ["targetRef", "port"], json!(port));
        }
    }

    /// If the backends disagree, the Service's own section holds. Without one, only affinity is extended to all backends, because
    /// another backend's limits could refuse requests.
    fn apply_section(
        &self,
        output: &mut Output<'a>,
        service: &ServiceRef,
        routing: &ServiceRouting,
        kind: SectionKind,
    ) {
        let used: Vec<_> =
            routing.destinations.iter().map(|it| self.section(output, &it.backend, it.port, kind)).collect();
        let Some(first) = used.iter().copied().flatten().next() else { return };
        let is_uniform = used.iter().all(|it| it.is_some_and(|it| it.settings == first.settings));
        let own = self
            .section(output, service, None, kind)
            .filter(|own| used.iter().flatten().any(|it| it.settings == own.settings));
        let chosen = own.or((is_uniform || kind == SectionKind::LoadBalancer).then_some(first));
        for section in used.iter().flatten() {
            section.is_used.set(true);
            if chosen.is_none_or(|chosen| chosen.settings != section.settings) {
                section.source.warn(format!("is left out for the calls to {service}: its backends or ports have different settings, but share one TrafficPolicy"));
            }
        }
        let Some(Section { source, settings, .. }) = chosen else { return };
        if !is_uniform {
            source.warn(format!(
                "applies to all backends and HTTP ports of {service}, which share one TrafficPolicy"
            ));
        }
        if kind == SectionKind::ConnectionPool && used.len() > 1 {
            source.warn(format!(
                "limits the requests to {service}, not those to each of its backends and ports"
            ));
        }
        if kind == SectionKind::LoadBalancer && routing.has_weighted_rule {
            source.warn(format!("also keeps a client of {service} at one of a rule's weighted backends"));
        }
        for (path, value) in settings {
            output.set_policy(source, service, *path, value.clone());
        }
    }
}

/// Where the converted HTTPRoutes send the requests of each Service.
fn routing_by_service(output: &Output<'_>) -> BTreeMap<ServiceRef, ServiceRouting> {
    let port = |reference: &Value| u16::try_from(reference["port"].as_u64()?).ok();
    let mut services = BTreeMap::<ServiceRef, ServiceRouting>::new();
    for route in output.valid_objects().filter(|object| object["kind"] == "HTTPRoute") {
        let namespace = route["metadata"]["namespace"].as_str().unwrap_or_default();
        let parent = &route["spec"]["parentRefs"][0];
        if parent["kind"] == "Gateway" {
            // An ingress applies each backend's own TrafficPolicy.
            for backend in list(&route["spec"]["rules"]).flat_map(|rule| list(&rule["backendRefs"])) {
                services.entry(referenced_service(backend, namespace)).or_default();
            }
            continue;
        }
        let routing = services.entry(referenced_service(parent, namespace)).or_default();
        routing.routed_ports.extend(parent["namespace"].is_null().then(|| port(parent)));
        for rule in list(&route["spec"]["rules"]) {
            let backends = list(&rule["backendRefs"]).filter(|backend| backend["weight"] != 0);
            routing.has_weighted_rule |= backends.clone().count() > 1;
            routing.destinations.extend(backends.map(|backend| Destination {
                dialled_port: port(parent),
                backend: referenced_service(backend, namespace),
                port: port(backend),
            }));
        }
    }
    services
}
