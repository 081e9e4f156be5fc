//! Generates realistic random command histories: members join, sync, flap, lose leases, are removed and return.

use super::{
    TestFederation, address, admin, agent, bundle, endpoint, endpoint_id, export, gateway, instance, key,
    name, port, scope, session, spec,
};
use super::{added, federated, http, interest, put, put_endpoints};
use crate::command::{Action, AdminAction, CatalogChange, Command, PreviousKey};
use crate::identity::Principal;
use crate::model::drain::DrainSpec;
use crate::model::endpoint::{Endpoint, Locality};
use crate::model::service::{Export, InvalidExportReason, IpFamily, ServiceType, SessionAffinity};
use crate::name::{NetworkName, PortName, TopologyName};
use crate::state::{LaneVerdict, TokenScope};
use crate::time::Millis;
use proptest::prelude::*;
use std::collections::BTreeSet;

pub const CLUSTERS: [&str; 4] = ["ada", "bob", "cyd", "dee"];
const SERVICES: [&str; 3] = ["shop/cart", "shop/till", "bank/vault"];
const NAMESPACES: [&str; 3] = ["shop", "bank", "void"];
const NETWORKS: [&str; 2] = ["north", "south"];

/// One step of a generated command sequence. Its numbers index short lists of test clusters and services, so that steps
/// often affect the same objects.
#[derive(Debug, Clone)]
pub enum HistoryStep {
    Join(usize),
    Remove(usize),
    /// Joins a cluster with a token of its issuer, or first creates its admission (its permission to join).
    JoinByIssuer(usize),
    /// Readmits a member cluster with a join token and a previous key of this key generation.
    Readmit(usize, u32),
    Open(usize, u8),
    /// Asks to resume a cluster's session, with this many applied writes unacknowledged.
    Resume(usize, u64),
    /// Drains a cluster with the share that stays, or undrains it.
    Drain(usize, Option<u8>),
    /// Makes a cluster the owner of a service.
    Transfer(usize, usize),
    Lapse(usize),
    Revive(usize),
    Close(usize),
    Renew(usize),
    /// Applies the previous command again.
    RepeatLast,
    /// A catalog write from a session that is not the cluster's current one.
    Stale(usize),
    Write(usize, Vec<CatalogChangeSpec>),
    /// Advances the time by this many milliseconds.
    Wait(u64),
}

#[derive(Debug, Clone)]
pub enum CatalogChangeSpec {
    Profile { network: usize, zone: bool, probes: u8 },
    Export { service: usize, flavour: u8, importers: Option<u8> },
    Unexport(usize),
    Endpoints { service: usize, from: u8, flavours: Vec<u8> },
    Unready { service: usize, ids: u8, retain: bool },
    Gateways(Vec<(u8, u8)>),
    Bundle(u64),
    Interest(u8),
    Lanes(Vec<(usize, bool)>),
    NoLane(usize),
    Synced(u8),
}

pub fn steps() -> impl Strategy<Value = Vec<HistoryStep>> {
    let cluster = 0..CLUSTERS.len();
    let step = prop_oneof![
        2 => cluster.clone().prop_map(HistoryStep::Join),
        1 => cluster.clone().prop_map(HistoryStep::Remove),
        1 => cluster.clone().prop_map(HistoryStep::JoinByIssuer),
        1 => (cluster.clone(), 0u32..3).prop_map(|(c, generation)| HistoryStep::Readmit(c, generation)),
        3 => (cluster.clone(), 1u8..3).prop_map(|(c, i)| HistoryStep::Open(c, i)),
        2 => (cluster.clone(), 0u64..3).prop_map(|(c, writes)| HistoryStep::Resume(c, writes)),
        2 => (cluster.clone(), prop::option::of(0u8..2)).prop_map(|(c, keep)| HistoryStep::Drain(c, keep)),
        1 => (cluster.clone(), 0..SERVICES.len()).prop_map(|(c, service)| HistoryStep::Transfer(c, service)),
        4 => cluster.clone().prop_map(HistoryStep::Lapse),
        2 => cluster.clone().prop_map(HistoryStep::Revive),
        2 => cluster.clone().prop_map(HistoryStep::Close),
        1 => cluster.clone().prop_map(HistoryStep::Renew),
        1 => Just(HistoryStep::RepeatLast),
        1 => cluster.clone().prop_map(HistoryStep::Stale),
        1 => (0u64..8_000).prop_map(HistoryStep::Wait),
        24 => (cluster, prop::collection::vec(change(), 1..4)).prop_map(|(c, changes)| HistoryStep::Write(c, changes)),
    ];
    prop::collection::vec(step, 1..40)
}

fn change() -> impl Strategy<Value = CatalogChangeSpec> {
    let service = 0..SERVICES.len();
    let lanes = prop::collection::vec((0..CLUSTERS.len(), prop::bool::weighted(0.3)), 1..4);
    prop_oneof![
        2 => (0..NETWORKS.len(), any::<bool>(), 0u8..3)
            .prop_map(|(network, zone, probes)| CatalogChangeSpec::Profile { network, zone, probes }),
        4 => (service.clone(), 0u8..15, prop::option::weighted(0.2, 0u8..16))
            .prop_map(|(service, flavour, importers)| CatalogChangeSpec::Export { service, flavour, importers }),
        1 => service.clone().prop_map(CatalogChangeSpec::Unexport),
        6 => (service.clone(), 0u8..4, prop::collection::vec(any::<u8>(), 1..3))
            .prop_map(|(service, from, flavours)| CatalogChangeSpec::Endpoints { service, from, flavours }),
        1 => (service, any::<u8>(), any::<bool>())
            .prop_map(|(service, ids, retain)| CatalogChangeSpec::Unready { service, ids, retain }),
        3 => prop::collection::vec((0u8..4, any::<u8>()), 0..4).prop_map(CatalogChangeSpec::Gateways),
        2 => (1u64..4).prop_map(CatalogChangeSpec::Bundle),
        2 => (0u8..8).prop_map(CatalogChangeSpec::Interest),
        5 => lanes.prop_map(CatalogChangeSpec::Lanes),
        1 => (0..CLUSTERS.len()).prop_map(CatalogChangeSpec::NoLane),
        1 => any::<u8>().prop_map(CatalogChangeSpec::Synced),
    ]
}

impl TestFederation {
    /// Live members that export to each other, so that random steps start from a populated state.
    pub fn busy() -> Self {
        let mut world = TestFederation::of(&CLUSTERS[..3]);
        for (n, cluster) in (0u8..).zip(&CLUSTERS[..3]) {
            let cart = CatalogChangeSpec::Export { service: 0, flavour: 11 - n, importers: None };
            let endpoints = CatalogChangeSpec::Endpoints { service: 0, from: 0, flavours: vec![0, 1] };
            let far = CatalogChangeSpec::Profile { network: usize::from(n % 2), zone: true, probes: 1 };
            let gateways = CatalogChangeSpec::Gateways(vec![(n % 2, 1), (2 + n % 2, 1)]);
            for change in [cart, endpoints, far, gateways] {
                let change = world.change(cluster, &change);
                world.put(cluster, vec![change]);
            }
        }
        // The fourth cluster is still joining: its endpoints cannot be verified until it publishes its trust bundle.
        world.join(CLUSTERS[3]);
        world.open(CLUSTERS[3], instance(1)).unwrap();
        world.put(CLUSTERS[3], vec![interest(&["shop"]), put("shop/cart", http())]);
        world.put(CLUSTERS[3], vec![put_endpoints("shop/cart", vec![endpoint(CLUSTERS[3], 1)])]);
        world
    }

    /// Builds the command for one generated test step. `None` if the step does not apply in this state.
    pub fn next(&mut self, step: &HistoryStep, last: Option<&Command>) -> Option<Command> {
        let member = |at: &usize| self.state.cluster_named(&name(CLUSTERS[*at])).cloned();
        let (principal, action) = match step {
            HistoryStep::Wait(ms) => {
                self.at += ms;
                return None;
            }
            HistoryStep::RepeatLast => return last.cloned(),
            HistoryStep::Join(at) => {
                if member(at).is_some() || self.state.admissions.contains_key(&name(CLUSTERS[*at])) {
                    return None;
                }
                let token = self.token(scope(CLUSTERS[*at]));
                (None, Action::Join { token, key: [3; 32], not_after: Millis(1 << 40) })
            }
            HistoryStep::JoinByIssuer(at) => self.join_by_issuer(CLUSTERS[*at]),
            HistoryStep::Readmit(at, generation) => {
                let member = member(at)?;
                if self.state.admissions.contains_key(&member.name) {
                    return None;
                }
                let previous = PreviousKey { cluster: member.id, generation: *generation };
                let token = self.token(TokenScope::Member { id: member.id });
                (None, Action::Readmit { token, former: previous, key: [6; 32], not_after: Millis(1 << 40) })
            }
            HistoryStep::Remove(at) => {
                self.by_admin(AdminAction::RemoveCluster { name: name(CLUSTERS[*at]) })
            }
            HistoryStep::Drain(at, keep) => self.by_admin(drain(CLUSTERS[*at], *keep)),
            HistoryStep::Transfer(at, service) => self.by_admin(transfer(SERVICES[*service], CLUSTERS[*at])),
            HistoryStep::Open(at, by) => {
                let (cluster, session, instance) = (member(at)?.id, session(self.fresh()), instance(*by));
                (
                    agent(CLUSTERS[*at]),
                    Action::OpenSession { cluster, session, instance, uid: None, resume: None },
                )
            }
            HistoryStep::Resume(at, writes) => (agent(CLUSTERS[*at]), self.resume(CLUSTERS[*at], *writes)?),
            HistoryStep::Lapse(at) => {
                let member = member(at)?;
                (None, Action::Lapse { cluster: member.id, session: member.session.as_ref()?.id })
            }
            HistoryStep::Revive(at) => {
                let member = member(at)?;
                (None, Action::Revive { cluster: member.id, session: member.session.as_ref()?.id })
            }
            HistoryStep::Close(at) => {
                let member = member(at)?;
                (None, Action::Close { cluster: member.id, session: member.session.as_ref()?.id })
            }
            HistoryStep::Renew(at) => {
                let cluster = member(at)?.id;
                (
                    agent(CLUSTERS[*at]),
                    Action::Renew { cluster, key: [4; 32], not_after: Millis(self.at + 1000) },
                )
            }
            HistoryStep::Stale(at) => {
                let changes = vec![CatalogChange::Synced { services: BTreeSet::new() }];
                let cluster = member(at)?.id;
                (
                    agent(CLUSTERS[*at]),
                    Action::Catalog { cluster, session: session(255), sequence: 1, changes },
                )
            }
            HistoryStep::Write(at, changes) => {
                let member = member(at)?;
                let current = member.session.as_ref()?;
                let changes = changes.iter().map(|change| self.change(CLUSTERS[*at], change)).collect();
                let (session, sequence) = (current.id, current.sequence + 1);
                (agent(CLUSTERS[*at]), Action::Catalog { cluster: member.id, session, sequence, changes })
            }
        };
        Some(self.command(principal, action))
    }

    fn by_admin(&mut self, action: AdminAction) -> (Option<Principal>, Action) {
        (admin(), Action::Admin { key: self.admin_key(), action })
    }

    fn resume(&mut self, cluster: &str, unacknowledged: u64) -> Option<Action> {
        let number = u64::from_be_bytes([self.fresh(); 8]);
        let member = self.state.cluster_named(&name(cluster))?;
        let current = member.session.as_ref()?;
        let (session, resume) = (current.id.renumbered(number), current.sequence.checked_sub(unacknowledged));
        Some(Action::OpenSession {
            cluster: member.id,
            session,
            instance: current.instance,
            uid: None,
            resume,
        })
    }

    fn join_by_issuer(&mut self, cluster: &str) -> (Option<Principal>, Action) {
        match self.state.admissions.get(&name(cluster)).map(|admission| admission.put) {
            None => (
                admin(),
                Action::Admin { key: self.admin_key(), action: AdminAction::AddCluster(added(cluster)) },
            ),
            Some(_) => {
                let token = [self.fresh(); 32];
                let proof = self.proof(cluster, token);
                (None, Action::JoinByIssuer { proof, key: [5; 32], not_after: Millis(1 << 40) })
            }
        }
    }

    fn change(&self, cluster: &str, change: &CatalogChangeSpec) -> CatalogChange {
        match change {
            CatalogChangeSpec::Profile { network, zone, probes } => CatalogChange::PutProfile {
                network: network_name(*network),
                locality: zone_of(*zone),
                probes: (0..*probes).map(address).collect(),
            },
            CatalogChangeSpec::Export { service, flavour, importers } => CatalogChange::PutExport {
                service: key(SERVICES[*service]),
                export: flavoured(*flavour, *importers),
            },
            CatalogChangeSpec::Unexport(service) => {
                CatalogChange::RemoveExport { service: key(SERVICES[*service]) }
            }
            CatalogChangeSpec::Endpoints { service, from, flavours } => CatalogChange::PutEndpoints {
                service: key(SERVICES[*service]),
                endpoints: (*from..).zip(flavours).map(|(n, f)| flavoured_endpoint(cluster, n, *f)).collect(),
            },
            CatalogChangeSpec::Unready { service, ids, retain } => {
                let ids = (0u8..5).filter(|n| ids & (1 << n) != 0).map(endpoint_id).collect();
                let service = key(SERVICES[*service]);
                if *retain {
                    CatalogChange::RetainEndpoints { service, ids }
                } else {
                    CatalogChange::RemoveEndpoints { service, ids }
                }
            }
            CatalogChangeSpec::Gateways(gateways) => CatalogChange::PutGateways {
                gateways: gateways.iter().map(|(n, flavour)| flavoured_gateway(*n, *flavour)).collect(),
            },
            CatalogChangeSpec::Bundle(sequence) => {
                CatalogChange::PutBundle { bundle: bundle(cluster, *sequence) }
            }
            CatalogChangeSpec::Interest(mask) => {
                let chosen = (0..3).filter(|n| mask & (1 << n) != 0).map(|n| NAMESPACES[n].parse().unwrap());
                CatalogChange::PutInterest { namespaces: chosen.collect() }
            }
            CatalogChangeSpec::Lanes(lanes) => {
                let verdict = |up: bool| if up { LaneVerdict::Up } else { LaneVerdict::Down };
                let lanes = lanes.iter().map(|(to, up)| (name(CLUSTERS[*to]), verdict(*up), None));
                CatalogChange::PutLanes { lanes: lanes.collect() }
            }
            CatalogChangeSpec::NoLane(to) => {
                CatalogChange::RemoveLanes { targets: [name(CLUSTERS[*to])].into() }
            }
            CatalogChangeSpec::Synced(mask) => {
                let synced = (0..3).filter(|n| mask & (1 << n) != 0).map(|n| key(SERVICES[n]));
                CatalogChange::Synced { services: synced.collect() }
            }
        }
    }
}

fn drain(cluster: &str, keep: Option<u8>) -> AdminAction {
    let name = name(cluster);
    match keep {
        Some(keep_percent) => {
            AdminAction::Drain { name, spec: DrainSpec { keep_percent, ..DrainSpec::default() } }
        }
        None => AdminAction::Undrain { name },
    }
}

fn transfer(service: &str, to: &str) -> AdminAction {
    AdminAction::TransferOwnership { services: [key(service)].into(), to: name(to) }
}

fn network_name(at: usize) -> NetworkName {
    NetworkName::parse(NETWORKS[at]).unwrap()
}

fn zone_of(zone: bool) -> Locality {
    Locality { region: zone.then(|| TopologyName::parse("r1").unwrap()), zone: None }
}

fn flavoured(flavour: u8, importers: Option<u8>) -> Export {
    let mut spec = spec(vec![port("http", 80)]);
    match flavour {
        1 => spec.ports.push(port("grpc", 90)),
        2 => spec.ports = vec![port("http", 81)],
        3 => spec.service_type = ServiceType::Headless,
        4 => spec.session_affinity = SessionAffinity::ClientIp,
        5 => spec.ip_families.push(IpFamily::V6),
        6 => spec.labels.extend([("team".to_owned(), "a".to_owned())]),
        8 => spec.ports = vec![port("grpc", 80)],
        9 | 10 => spec.routing.push(federated("HTTPRoute", "canary", &flavour.to_string())),
        11 | 12 => spec.routing.push(federated("TrafficPolicy", "spill", &flavour.to_string())),
        13 | 14 => spec.protection.enforced_policies.extend(["deny".to_owned()]),
        _ => {}
    }
    spec.protection.required_policy = (flavour == 14).then(|| "deny".to_owned());
    let mut export = export(spec);
    if flavour == 7 {
        export.spec = Err(InvalidExportReason::InvalidServiceType);
    }
    export.importers =
        importers.map(|mask| (0..4).filter(|n| mask & (1 << n) != 0).map(|n| name(CLUSTERS[n])).collect());
    export
}

fn flavoured_endpoint(cluster: &str, n: u8, flavour: u8) -> Endpoint {
    let mut endpoint = endpoint(cluster, n);
    endpoint.ready = flavour % 4 != 3;
    endpoint.draining = flavour % 8 == 7;
    endpoint.stray = flavour & 8 != 0;
    if flavour & 16 != 0 {
        endpoint.inbound_port = None;
    }
    if flavour & 32 != 0 {
        endpoint.network = Some(network_name(usize::from(flavour >> 7)));
    }
    if flavour & 64 != 0 {
        endpoint.ports = std::sync::Arc::new([(PortName::parse("grpc").unwrap(), 9090)].into());
    }
    endpoint
}

fn flavoured_gateway(n: u8, flavour: u8) -> crate::model::endpoint::Gateway {
    let mut gateway = gateway(NETWORKS[usize::from(n % 2)], n, u32::from(flavour % 5));
    gateway.ready = flavour & 64 == 0;
    gateway
}
