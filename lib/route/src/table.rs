//! The merged routes and the policy of one Service or import, in the form that a proxy needs.
//!
//! The wire form is JSON. Unknown fields are errors, so a proxy never ignores a part that a newer agent added.

mod invalid_backend;

pub use invalid_backend::InvalidBackend;

use crate::duration::RouteDuration;
use crate::filter::Filters;
use crate::kind::ObjectKind;
use crate::matches::RequestMatch;
use crate::policy::{Affinity, TrafficPolicySpec};
use crate::rule_policy::RulePolicy;
use sealane_core::name::{ClusterName, ServiceKey};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

/// What steers the calls of one caller to one Service or import.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Routing {
    /// The routes of each Service port that has any.
    pub ports: BTreeMap<u16, PortRoutes>,
    /// The TrafficPolicy.
    pub policy: Option<ActivePolicy>,
}

impl Routing {
    /// Whether there is neither a route nor a policy.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ports.is_empty() && self.policy.is_none()
    }

    /// The backends and mirrors of all rules.
    pub fn backends(&self) -> impl Iterator<Item = &Backend> {
        self.ports.values().flat_map(|port| &port.rules).flat_map(Rule::all_backends)
    }

    /// Whether requests on a port must be parsed, even if the caller is not meshed or the port declares no protocol.
    #[must_use]
    pub fn declares_http(&self, port: u16) -> bool {
        match self.ports.get(&port) {
            Some(routes) => routes.kind.is_http(),
            None => self.policy.as_ref().is_some_and(|policy| policy.http_ports.contains(&port)),
        }
    }

    /// Encodes the wire form.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("every map has keys that JSON can hold")
    }

    /// Decodes the wire form.
    ///
    /// # Errors
    /// Fails if the bytes are damaged, or come from a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(bytes)
    }
}

/// The TrafficPolicy that is in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ActivePolicy {
    /// The policy's namespace/name.
    pub name: String,
    /// The policy's settings.
    pub spec: TrafficPolicySpec,
    /// The ports on which its settings for requests apply.
    pub http_ports: Vec<u16>,
    /// How many endpoints of each cluster are not ready. The caller of `compile` fills it in.
    pub unready: BTreeMap<String, u32>,
}

/// The rules of one port, of one kind of route: the oldest route's first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PortRoutes {
    /// The kind of the routes.
    pub kind: ObjectKind,
    /// The rules.
    pub rules: Vec<Rule<Backend>>,
}

/// One rule of a route. `B` names a backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule<B> {
    /// The route's namespace/name.
    pub route: String,
    /// The rule's position in `spec.rules`.
    pub index: usize,
    /// The rule's name.
    pub name: Option<String>,
    /// The alternatives for requests; at least one.
    pub matches: Vec<RequestMatch>,
    /// For a TLSRoute, the server names. None means all.
    pub server_names: Vec<String>,
    /// The filters for all backends.
    pub filters: Filters<B>,
    /// The backends.
    pub backends: Vec<WeightedBackend<B>>,
    /// The timeouts.
    pub timeouts: Timeouts,
    /// The retries.
    pub retry: Option<Retry>,
    /// The rule's `sessionPersistence`. It replaces the affinity of a TrafficPolicy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_persistence: Option<Box<Affinity>>,
    /// At a Gateway: the TrafficPolicies of the rule, and then those of its route.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub policies: Vec<RulePolicy>,
}

impl<B> Rule<B> {
    /// The filters of each backend, and then the rule's own.
    pub fn all_filters(&self) -> impl Iterator<Item = &Filters<B>> {
        self.backends.iter().map(|backend| &backend.filters).chain([&self.filters])
    }

    /// The backends and mirrors.
    pub fn all_backends(&self) -> impl Iterator<Item = &B> {
        let mirrors = self.all_filters().flat_map(|filters| &filters.mirrors).map(|mirror| &mirror.backend);
        self.backends.iter().map(|backend| &backend.backend).chain(mirrors)
    }

    /// The backends and mirrors, for changing them in place.
    pub fn all_backends_mut(&mut self) -> impl Iterator<Item = &mut B> {
        fn mirrors<B>(filters: &mut Filters<B>) -> impl Iterator<Item = &mut B> {
            filters.mirrors.iter_mut().map(|mirror| &mut mirror.backend)
        }
        self.backends
            .iter_mut()
            .flat_map(|weighted| std::iter::once(&mut weighted.backend).chain(mirrors(&mut weighted.filters)))
            .chain(mirrors(&mut self.filters))
    }

    /// The index of the backend for a uniformly random `draw`; `None` if all weights are 0.
    #[must_use]
    pub fn pick_backend(&self, draw: u32) -> Option<usize> {
        let total: u64 = self.backends.iter().map(|backend| u64::from(backend.weight)).sum();
        // Scale instead of taking a remainder, so that a client with affinity moves only in the direction of a weight change.
        let point = (u64::from(draw) * total) >> 32;
        let mut sum = 0;
        self.backends.iter().position(|backend| {
            sum += u64::from(backend.weight);
            point < sum
        })
    }

    /// A backend's part of the rule's traffic, from 0 to 1.
    pub(crate) fn share_of(&self, backend: &WeightedBackend<B>) -> f64 {
        f64::from(backend.weight)
            / self.backends.iter().map(|other| f64::from(other.weight)).sum::<f64>().max(1.0)
    }

    /// The same rule with other backends and mirror backends.
    pub fn map<T>(&self, resolve: &mut impl FnMut(&B) -> T) -> Rule<T> {
        let filters = self.filters.map(resolve);
        let backend = |backend: &WeightedBackend<B>| WeightedBackend {
            backend: resolve(&backend.backend),
            weight: backend.weight,
            filters: backend.filters.map(resolve),
        };
        Rule {
            route: self.route.clone(),
            index: self.index,
            name: self.name.clone(),
            matches: self.matches.clone(),
            server_names: self.server_names.clone(),
            filters,
            backends: self.backends.iter().map(backend).collect(),
            timeouts: self.timeouts.clone(),
            retry: self.retry.clone(),
            session_persistence: self.session_persistence.clone(),
            policies: self.policies.clone(),
        }
    }
}

/// A backend with its share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WeightedBackend<B> {
    /// The backend.
    pub backend: B,
    /// The weight; 0 gets nothing.
    pub weight: u32,
    /// The filters for this backend, which run after the rule's.
    pub filters: Filters<B>,
}

/// Where a proxy finds the endpoints of a backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Backend {
    /// A port of an import.
    Import {
        /// The import.
        #[serde(with = "name_text")]
        service: ServiceKey,
        /// The Service port.
        port: u16,
        /// If set, only this cluster's endpoints.
        #[serde(with = "optional_name_text")]
        cluster: Option<ClusterName>,
    },
    /// A port of a Service in the caller's cluster.
    Local {
        /// The Service.
        #[serde(with = "name_text")]
        service: ServiceKey,
        /// The Service's cluster IP and port.
        address: SocketAddr,
    },
    /// A reference that does not resolve, with the reason. Its share of the requests gets 500.
    Invalid(InvalidBackend),
}

impl Backend {
    /// The service under which the backend's requests are counted.
    #[must_use]
    pub fn service(&self) -> Option<&ServiceKey> {
        match self {
            Backend::Import { service, .. } | Backend::Local { service, .. } => Some(service),
            Backend::Invalid(invalid) => invalid.missing.as_ref(),
        }
    }
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Backend::Import { service, port, cluster: None } => write!(f, "ServiceImport {service}:{port}"),
            Backend::Import { service, port, cluster: Some(cluster) } => {
                write!(f, "Service {service}:{port} in {cluster}")
            }
            Backend::Local { service, address } => write!(f, "Service {service}:{}", address.port()),
            Backend::Invalid(reason) => write!(f, "invalid backend ({reason})"),
        }
    }
}

/// The timeouts of a rule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Timeouts {
    /// The limit for a request with all its attempts, until the end of the response.
    pub request: Option<RouteDuration>,
    /// The limit for one attempt.
    pub backend_request: Option<RouteDuration>,
}

/// The retries of a rule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Retry {
    /// The statuses that are retried.
    #[serde(default)]
    pub codes: Vec<u16>,
    /// How many further attempts there may be; 1 by default.
    pub attempts: Option<u32>,
    /// The least pause before a retry.
    pub backoff: Option<RouteDuration>,
}

mod name_text {
    use sealane_core::name::ServiceKey;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(key: &ServiceKey, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(key)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<ServiceKey, D::Error> {
        ServiceKey::parse(&String::deserialize(from)?).map_err(D::Error::custom)
    }
}

mod optional_name_text {
    use sealane_core::name::ClusterName;
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(name: &Option<ClusterName>, to: S) -> Result<S::Ok, S::Error> {
        name.as_ref().map(ClusterName::as_str).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<ClusterName>, D::Error> {
        Option::<String>::deserialize(from)?
            .map(|name| ClusterName::parse(&name).map_err(D::Error::custom))
            .transpose()
    }
}
