//! What a drain would do, and what remains of a drained cluster's traffic: as agents answer it, and as the status API shows it.

use crate::observed_calls::RefusedCall;
use crate::{Drain, Freshness};
use sealane_route::drain::DrainObstacle;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// The settings of a simulated drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SupposedDrain {
    /// The share of the cluster's usual traffic that stays, from 0 to 100.
    pub keep_percent: u8,
    /// Whether the cluster's Gateways fail their health check.
    pub gateways: bool,
}

/// Why calls stay at a drained cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum StayReason {
    /// No other cluster has a ready endpoint.
    NoOtherExporter,
    /// Another exporter lacks the AccessPolicy that the service requires.
    MissingPolicy,
    /// The identity grant of another exporter does not cover the service's namespace.
    OutsideIdentityGrant,
    /// Another exporter is drained at least as much.
    OtherExporterDrained,
    /// The callers cannot reach another exporter's endpoints on this port.
    OtherExporterUnreachable,
    /// The TrafficPolicy gives all such clusters the weight 0.
    ZeroWeight,
    /// The TrafficPolicy sets `failoverOnErrors: false`.
    FailoverDisabled,
    /// The port is not HTTP, and the export does not enable `sealane.dev/tcp-failover`.
    PlainTcp,
    /// The service is headless.
    Headless,
    /// A route's backend is a Service of the drained cluster, and nothing can replace it.
    ServiceBackend,
    /// The callers use the name of their own cluster's Service.
    LocalName,
    /// The callers' proxies are older than 0.5, and the drain does not take all calls of all ports.
    OutdatedProxy,
    /// The callers have no sidecar, and the drain does not take all calls of all ports.
    NoSidecar,
    /// The callers' agent did not answer, or is older than 0.5.
    NoAnswer,
    /// They are the share that a partial drain keeps.
    KeptShare,
}

impl From<DrainObstacle> for StayReason {
    fn from(obstacle: DrainObstacle) -> Self {
        match obstacle {
            DrainObstacle::Headless => StayReason::Headless,
            DrainObstacle::NoOtherExporter => StayReason::NoOtherExporter,
            DrainObstacle::ZeroWeight => StayReason::ZeroWeight,
            DrainObstacle::FailoverDisabled => StayReason::FailoverDisabled,
            DrainObstacle::PlainTcp => StayReason::PlainTcp,
        }
    }
}

impl StayReason {
    /// The cause, as a clause.
    #[must_use]
    pub fn cause(self) -> &'static str {
        match self {
            StayReason::NoOtherExporter => "no other cluster has a ready pod",
            StayReason::MissingPolicy => "another exporter lacks the AccessPolicy that the service requires",
            StayReason::OutsideIdentityGrant => {
                "the identity grant of another exporter does not cover the namespace"
            }
            StayReason::OtherExporterDrained => "another exporter is drained too",
            StayReason::OtherExporterUnreachable => "callers cannot reach another exporter on this port",
            StayReason::ZeroWeight => "the other clusters have the weight 0",
            StayReason::FailoverDisabled => "the TrafficPolicy sets failoverOnErrors: false",
            StayReason::PlainTcp => "the port is plain TCP, which does not fail over by default",
            StayReason::Headless => "clients of a headless service choose their pods",
            StayReason::ServiceBackend => "a route's backend is a Service in this cluster",
            StayReason::LocalName => "they call the local Service name",
            StayReason::OutdatedProxy => "proxies before 0.5 follow only a drain of all calls and ports",
            StayReason::NoSidecar => "pods without a sidecar follow only a drain of all calls and ports",
            StayReason::NoAnswer => "their agent did not answer",
            StayReason::KeptShare => "the drain keeps this share",
        }
    }

    /// What would let the calls move.
    #[must_use]
    pub fn remedy(self) -> &'static str {
        match self {
            StayReason::NoOtherExporter => "run and export the service in another cluster",
            StayReason::MissingPolicy => {
                "apply that AccessPolicy there. `sealane status` names the cluster and the policy"
            }
            StayReason::OutsideIdentityGrant => {
                "remove that cluster, and add it again with the namespace in --identities. `sealane clusters` shows the grants"
            }
            StayReason::OtherExporterDrained => "undrain that cluster",
            StayReason::OtherExporterUnreachable => {
                "fix the cause that `sealane explain` shows for its endpoints"
            }
            StayReason::ZeroWeight => "give another cluster a weight in the TrafficPolicy",
            StayReason::FailoverDisabled => "remove that field, or give another cluster the same priority",
            StayReason::PlainTcp => {
                "for an HTTP port, set `appProtocol: http` in the Service. For another protocol, annotate the ServiceExports with \
                 `sealane.dev/tcp-failover: enabled`, but only if clients may use both clusters at the same time"
            }
            StayReason::Headless => "move the clients, or stop the pods",
            StayReason::ServiceBackend => {
                "apply the same federation-wide route, and export its backends, in another cluster"
            }
            StayReason::LocalName => "set sealane.dev/local-name: clusterset on the Service or its Namespace",
            StayReason::OutdatedProxy => "restart their pods",
            StayReason::NoSidecar => "give them a sidecar",
            StayReason::NoAnswer => "start or upgrade the agent",
            StayReason::KeptShare => "lower --keep",
        }
    }
}

/// A port whose calls a drain does not move.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct StayingPort {
    /// The called service, as `NAMESPACE/NAME`.
    pub service: String,
    /// Its port.
    pub port: u16,
    /// The route's backend that gets the calls, if it is another service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backend: Option<String>,
    /// Why they stay.
    pub reason: StayReason,
}

/// Callers that do not follow a drain, although others do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnmovedCallers {
    /// Their cluster.
    pub cluster: String,
    /// Why they do not follow.
    pub reason: StayReason,
    /// Their workloads or pods; empty if they are not known by name.
    pub callers: BTreeSet<String>,
    /// The services that they keep calling, as `NAMESPACE/NAME`.
    pub services: BTreeSet<String>,
}

/// One agent replica's simulation of a drain, for the callers of its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClusterDrainEffects {
    /// Sets of clusters that get more calls, each with its services.
    pub moved: Vec<(BTreeSet<String>, Vec<String>)>,
    /// The ports that stay.
    pub staying: Vec<StayingPort>,
    /// The callers that do not follow.
    pub unmoved: Vec<UnmovedCallers>,
    /// In the drained cluster: the host names of each Gateway.
    pub gateways: BTreeMap<String, BTreeSet<String>>,
    /// Whether entries were dropped at the size limit.
    pub incomplete: bool,
}

/// A service whose calls a drain moves.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct MovedService {
    /// The service, as `NAMESPACE/NAME`.
    pub service: String,
    /// The clusters whose callers move.
    pub callers_in: ClusterList,
    /// The clusters that get their calls.
    pub to: ClusterList,
    /// The service's ready pods in the drained cluster.
    pub drained_pods: u32,
    /// Its ready pods in the clusters that get the calls.
    pub remaining_pods: u32,
}

/// A port that stays, and for whom.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StayingService {
    /// The port, and the reason.
    #[serde(flatten)]
    pub port: StayingPort,
    /// The clusters whose callers stay.
    pub callers_in: ClusterList,
}

/// A list of clusters that may be too long to show.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct ClusterList {
    /// The first five, in alphabetical order.
    pub first: Vec<String>,
    /// The number of all.
    pub count: u32,
}

impl<'a> From<BTreeSet<&'a str>> for ClusterList {
    fn from(names: BTreeSet<&'a str>) -> Self {
        let count = u32::try_from(names.len()).unwrap_or(u32::MAX);
        ClusterList { first: names.into_iter().take(5).map(str::to_owned).collect(), count }
    }
}

impl std::fmt::Display for ClusterList {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.first.join(", "))?;
        match (self.count as usize).saturating_sub(self.first.len()) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

/// What a drain would do.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct DrainPreview {
    /// The drained cluster.
    pub cluster: String,
    /// The share of its usual traffic that would stay.
    pub keep_percent: u8,
    /// The services whose calls would move.
    pub moved: Vec<MovedService>,
    /// The ports whose calls would stay.
    pub staying: Vec<StayingService>,
    /// The callers that could not follow.
    pub unmoved_callers: Vec<UnmovedCallers>,
    /// The observed callers that the clusters which get their calls would refuse.
    pub refusals: Vec<RefusedCall>,
    /// The host names of each Gateway that would fail its health check.
    pub gateways: BTreeMap<String, BTreeSet<String>>,
    /// The clusters whose agents did not answer, each with the reason. Their callers would not follow either.
    pub unanswered: BTreeMap<String, String>,
    /// Whether entries were dropped at a limit.
    pub incomplete: bool,
}

/// The traffic of one service at a drained cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct RemainingTraffic {
    /// The service, as `NAMESPACE/NAME`.
    pub service: String,
    /// The requests in the proxies' last reports, which cover five seconds.
    pub requests: u64,
    /// The connections that are open.
    pub open_connections: u64,
    /// Why this traffic stays; `null` if the drain moves it.
    pub stays: Option<StayReason>,
}

/// What the proxies of one agent replica last reported about a drained cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClusterDrainTraffic {
    /// What they sent to it.
    pub sent: Vec<RemainingTraffic>,
    /// In the drained cluster: what they received from each other cluster.
    pub received: Vec<(String, RemainingTraffic)>,
    /// The number of proxies that are too old to report their open connections.
    pub outdated_proxies: u32,
}

/// The response of `GET /api/v1/clusters/{name}/drain`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DrainProgress {
    /// How up to date this response is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The drain.
    pub drain: Drain,
    /// Whether only traffic that stays is left, as far as agents have answered.
    pub done: bool,
    /// The traffic that still reaches the cluster. What the drain moves comes first.
    pub remaining: Vec<RemainingTraffic>,
    /// The number of proxies that are too old to report their open connections.
    pub outdated_proxies: u32,
    /// The clusters whose agents did not answer, each with the reason.
    pub unanswered: BTreeMap<String, String>,
}
