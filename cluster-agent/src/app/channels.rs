//! The channels between the agent's components. `/status` is also built from them.

use crate::connection_stats::Experiences;
use crate::dns::DnsReport;
use crate::health::gateways::{Lookout, Outside};
use crate::proxy_api::registry::Proxies;
use crate::status::Parts;
use crate::uplink::{AccessLines, Answers, OnDisk, Troubles, ViewStream};
use sealane_agent_identity::enroll::certificate_status::Standing;
use sealane_agent_identity::removal::Removal;
use sealane_agent_identity::root_rotation::reconciler::{Published, RootReport};
use sealane_agent_k8s::leader_election::LeaseStatus;
use sealane_agent_model::catalog::Catalog;
use sealane_agent_model::gateway_ports::{Doors, Listening};
use sealane_agent_model::gateway_state::Living;
use sealane_agent_model::lanes::{Lanes, Verdicts};
use sealane_agent_model::proxy_config::{Common, ProxyStatus};
use sealane_agent_model::view::Held;
use sealane_agent_sink::Outcome;
use sealane_agent_source::Findings;
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::name::ServiceKey;
use sealane_core::net::cidr::Cidr;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// The senders of all channels between the agent's components.
pub(super) struct Channels {
    pub(super) held: watch::Sender<Arc<Held>>,
    pub(super) catalog: watch::Sender<Option<Arc<Catalog>>>,
    pub(super) lanes: watch::Sender<Arc<Lanes>>,
    pub(super) verdicts: watch::Sender<Arc<Verdicts>>,
    pub(super) common: watch::Sender<Option<Arc<Common>>>,
    pub(super) answers: Answers,
    pub(super) removal: Removal,
    pub(super) standing: watch::Sender<Standing>,
    pub(super) view_stream: watch::Sender<ViewStream>,
    pub(super) on_disk: watch::Sender<OnDisk>,
    pub(super) findings: Findings,
    pub(super) lease: watch::Sender<Option<LeaseStatus>>,
    pub(super) proxies: Proxies,
    /// The proxies' connection stats.
    pub(super) experiences: Experiences,
    /// The caller reports of proxies that are connected to other replicas.
    pub(super) others: watch::Sender<Vec<ProxyStatus>>,
    pub(super) gateways: watch::Sender<Living>,
    /// The addresses at which other clusters reach the gateways.
    pub(super) outside: watch::Sender<Outside>,
    /// The gateway ports of this cluster, as its EndpointSlices record them.
    pub(super) doors: watch::Sender<Arc<Doors>>,
    /// The gateway ports on which each gateway listens.
    pub(super) listening: watch::Sender<Arc<Listening>>,
    /// The cluster's Service CIDRs; empty until they are known.
    pub(super) ranges: watch::Sender<Vec<Cidr>>,
    /// Pod and node information for the gateways and their probes.
    pub(super) lookout: Lookout,
    /// The cluster's root certificates, for the servers and the proxies.
    pub(super) roots: watch::Sender<Published>,
    /// The progress of the root rotation.
    pub(super) root: watch::Sender<RootReport>,
    pub(super) outcome: watch::Sender<Outcome>,
    /// Service errors found in the cluster's objects.
    pub(super) troubles: watch::Sender<Arc<BTreeMap<ServiceKey, String>>>,
    /// The effect of access policies on the callers of exports.
    pub(super) access: watch::Sender<Arc<AccessLines>>,
    pub(super) dns: watch::Sender<Option<DnsReport>>,
    /// The reason why sidecar injection is not working yet.
    pub(super) injection: watch::Sender<Option<String>>,
}

impl Channels {
    /// Starts from the state that the previous run stored: the view, the removal flag and the roots.
    pub(super) fn new(held: Held, removed: Option<String>, ephemeral: bool, bundle: Bundle) -> Self {
        Channels {
            held: watch::Sender::new(Arc::new(held)),
            catalog: watch::Sender::default(),
            lanes: watch::Sender::default(),
            verdicts: watch::Sender::default(),
            common: watch::Sender::default(),
            answers: Answers::default(),
            removal: Removal::new(removed),
            standing: watch::Sender::default(),
            view_stream: watch::Sender::default(),
            on_disk: watch::Sender::new(OnDisk { ephemeral, ..OnDisk::default() }),
            findings: Findings::default(),
            lease: watch::Sender::default(),
            proxies: Proxies::default(),
            experiences: Experiences::default(),
            others: watch::Sender::default(),
            gateways: watch::Sender::default(),
            outside: watch::Sender::default(),
            doors: watch::Sender::default(),
            listening: watch::Sender::default(),
            ranges: watch::Sender::default(),
            lookout: Lookout::default(),
            roots: watch::Sender::new(Published { bundle, matters: false }),
            root: watch::Sender::default(),
            outcome: watch::Sender::default(),
            troubles: watch::Sender::default(),
            access: watch::Sender::default(),
            dns: watch::Sender::default(),
            injection: watch::Sender::default(),
        }
    }

    /// Subscribes to the channels that `/status` is built from.
    pub(super) fn parts(&self) -> Parts {
        Parts {
            catalog_stream: self.answers.stream(),
            removal: self.removal.subscribe(),
            standing: self.standing.subscribe(),
            view_stream: self.view_stream.subscribe(),
            on_disk: self.on_disk.subscribe(),
            reading: self.findings.reading(),
            lease: self.lease.subscribe(),
            proxies: self.proxies.subscribe(),
            outcome: self.outcome.subscribe(),
            dns: self.dns.subscribe(),
            root: self.root.subscribe(),
            injection: self.injection.subscribe(),
        }
    }

    /// The errors of this cluster's services, to report to the servers.
    pub(super) fn told_to_store(&self) -> Troubles {
        Troubles {
            mistakes: self.findings.mistakes(),
            exports: self.findings.exported(),
            shown: self.troubles.subscribe(),
            refused: self.answers.refused(),
            access: self.access.subscribe(),
        }
    }
}
