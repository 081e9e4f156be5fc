//! A small federation for tests, driven by real commands only.
#![allow(missing_docs, clippy::unwrap_used, clippy::new_without_default)]

pub mod histories;

use crate::apply::ApplyOutcome;
use crate::command::{Action, AddCluster, AdminAction, CatalogChange, Command, IssuerTokenProof};
use crate::identity::{ClusterId, FederationId, InstanceId, Principal, SessionId, SpiffeId};
use crate::model::drain::DrainSpec;
use crate::model::endpoint::{Endpoint, Gateway, GatewayAddress, GatewayHost, Locality};
use crate::model::routing::FederatedObject;
use crate::model::service::{
    Export, ExportSpec, InternalTrafficPolicy, IpFamily, Port, Protocol, ServiceType, SessionAffinity,
};
use crate::model::trust_bundle::Bundle;
use crate::name::{ClusterName, EndpointId, NetworkName, PortName, ServiceAccount, ServiceKey, TrustDomain};
use crate::reply::{CatalogResult, JoinOutcome, Reply, SessionError};
use crate::state::{
    CatalogLimits, Hash, IssuerKey, LaneVerdict, NamespaceGrant, SignatureAlgorithm, State, TokenIssuer,
    TokenScope,
};
use crate::time::Millis;
use crate::view::{Import, Peer, ViewItem, ViewKey};
use std::collections::BTreeMap;

pub struct TestFederation {
    pub state: State,
    pub index: u64,
    pub at: u64,
    /// All commands applied so far, with their log indexes.
    pub log: Vec<(u64, Command)>,
    serial: u8,
}

pub fn name(s: &str) -> ClusterName {
    ClusterName::parse(s).unwrap()
}

pub fn key(s: &str) -> ServiceKey {
    ServiceKey::parse(s).unwrap()
}

pub fn agent(cluster: &str) -> Option<Principal> {
    Some(Principal::Agent(name(cluster)))
}

pub fn admin() -> Option<Principal> {
    Some(Principal::Admin(ServiceAccount::parse("ada").unwrap()))
}

pub fn domain(cluster: &str) -> TrustDomain {
    TrustDomain::parse(&format!("{cluster}.fed")).unwrap()
}

pub fn session(n: u8) -> SessionId {
    SessionId([n; 16])
}

pub fn instance(n: u8) -> InstanceId {
    InstanceId([n; 16])
}

pub fn port(name: &str, number: u16) -> Port {
    Port { name: PortName::parse(name).unwrap(), protocol: Protocol::Tcp, port: number, app_protocol: None }
}

pub fn spec(ports: Vec<Port>) -> ExportSpec {
    ExportSpec {
        service_type: ServiceType::ClusterSetIp,
        ports,
        session_affinity: SessionAffinity::None,
        session_affinity_timeout_s: None,
        internal_traffic_policy: InternalTrafficPolicy::Cluster,
        traffic_distribution: None,
        ip_families: vec![IpFamily::V4],
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
        routing: Vec::new(),
        protection: Default::default(),
    }
}

pub fn export(spec: ExportSpec) -> Export {
    Export { spec: Ok(spec), importers: None, created: Millis(1) }
}

pub fn http() -> Export {
    export(spec(vec![port("http", 80)]))
}

/// An object whose spec changes with its summary.
pub fn federated(kind: &str, name: &str, summary: &str) -> FederatedObject {
    FederatedObject {
        kind: kind.to_owned(),
        name: name.to_owned(),
        generation: 1,
        created: Millis(1),
        spec: format!("{summary:?}").into(),
        summary: summary.to_owned(),
        parent_subsets: Default::default(),
    }
}

pub fn routed(routing: Vec<FederatedObject>) -> Export {
    export(ExportSpec { routing, ..spec(vec![port("http", 80)]) })
}

pub fn endpoint_id(n: u8) -> EndpointId {
    EndpointId::parse(&format!("e-aaaaaaaaaaaa{}", char::from(b'a' + n))).unwrap()
}

pub fn endpoint(cluster: &str, n: u8) -> Endpoint {
    Endpoint {
        id: endpoint_id(n),
        address: [10, 0, 0, n].into(),
        ports: BTreeMap::from([(PortName::parse("http").unwrap(), 8080)]).into(),
        ready: true,
        draining: false,
        locality: Locality::default(),
        spiffe_id: Some(SpiffeId::parse(&format!("spiffe://{cluster}.fed/ns/shop/sa/cart")).unwrap()),
        inbound_port: Some(15008),
        hostname: None,
        network: None,
        stray: false,
    }
}

pub fn address(n: u8) -> GatewayAddress {
    GatewayAddress { host: GatewayHost::Ip([192, 0, 2, n].into()), port: 15443 }
}

pub fn gateway(network: &str, n: u8, weight: u32) -> Gateway {
    Gateway {
        address: address(n),
        network: NetworkName::parse(network).unwrap(),
        locality: Locality::default(),
        weight,
        ready: true,
    }
}

pub fn bundle(cluster: &str, sequence: u64) -> Bundle {
    Bundle {
        trust_domain: domain(cluster),
        sequence,
        refresh_hint_s: 300,
        roots: vec![vec![u8::try_from(sequence % 256).unwrap(); 4]],
    }
}

pub fn scope(cluster: &str) -> TokenScope {
    TokenScope::Cluster {
        name: name(cluster),
        trust_domain: domain(cluster),
        exports: NamespaceGrant::all(),
        imports: NamespaceGrant::all(),
        identities: NamespaceGrant::all(),
    }
}

/// An admission that lets a cluster join with tokens of its issuer.
pub fn added(cluster: &str) -> AddCluster {
    let key = IssuerKey { kid: None, algorithm: SignatureAlgorithm::Es256, key: vec![4; 65] };
    AddCluster {
        name: name(cluster),
        trust_domain: Some(domain(cluster)),
        exports: None,
        imports: None,
        identities: None,
        drained: false,
        issuer: TokenIssuer::Keys { name: None, keys: vec![key] },
        subject: "system:serviceaccount:sealane-system:sealane-agent".parse().unwrap(),
        declared: false,
    }
}

pub fn interest(namespaces: &[&str]) -> CatalogChange {
    CatalogChange::PutInterest { namespaces: namespaces.iter().map(|n| n.parse().unwrap()).collect() }
}

pub fn put(service: &str, export: Export) -> CatalogChange {
    CatalogChange::PutExport { service: key(service), export }
}

pub fn put_endpoints(service: &str, endpoints: Vec<Endpoint>) -> CatalogChange {
    CatalogChange::PutEndpoints { service: key(service), endpoints }
}

pub fn lanes(lanes: &[(&str, LaneVerdict)]) -> CatalogChange {
    CatalogChange::PutLanes {
        lanes: lanes.iter().map(|(to, verdict)| (name(to), *verdict, Some(900))).collect(),
    }
}

impl TestFederation {
    /// A new federation without members.
    pub fn new() -> Self {
        let mut world =
            TestFederation { state: State::empty(), index: 0, at: 1_000, log: Vec::new(), serial: 0 };
        let trust_domain = TrustDomain::parse("fed").unwrap();
        world.run(
            None,
            Action::Found {
                federation: FederationId([7; 16]),
                trust_domain,
                limits: CatalogLimits::default(),
            },
        );
        world
    }

    /// A federation of live members, each with the namespace `shop` and a trust bundle.
    pub fn of(members: &[&str]) -> Self {
        let mut world = TestFederation::new();
        for member in members {
            world.member(member);
        }
        world
    }

    pub fn command(&self, principal: Option<Principal>, action: Action) -> Command {
        Command { min_version: action.version(), at: Millis(self.at), principal, action }
    }

    pub fn run(&mut self, principal: Option<Principal>, action: Action) -> ApplyOutcome {
        let command = self.command(principal, action);
        self.index += 1;
        self.at += 1;
        self.log.push((self.index, command.clone()));
        self.state.apply(self.index, &command).unwrap()
    }

    fn fresh(&mut self) -> u8 {
        self.serial = self.serial.wrapping_add(1);
        self.serial
    }

    /// An idempotency key for an admin command issued now.
    pub fn admin_key(&mut self) -> [u8; 16] {
        let unique = [self.fresh(); 10];
        crate::command::admin_key(Millis(self.at), unique)
    }

    pub fn admin(&mut self, action: AdminAction) -> Reply {
        let key = self.admin_key();
        self.run(admin(), Action::Admin { key, action }).reply
    }

    pub fn token(&mut self, scope: TokenScope) -> Hash {
        let hash = [self.fresh(); 32];
        let expires = Millis(self.at + 60_000);
        assert!(matches!(
            self.admin(AdminAction::CreateToken { hash, scope, expires }),
            Reply::TokenCreated { .. }
        ));
        hash
    }

    /// The claims of a verified token from the cluster's issuer, as a server would attest them. The token is valid for one
    /// minute.
    pub fn proof(&self, cluster: &str, token: Hash) -> IssuerTokenProof {
        let admission = self.state.admissions.get(&name(cluster)).map_or(0, |a| a.put);
        IssuerTokenProof {
            cluster: name(cluster),
            admission,
            token,
            expires: Millis(self.at + 60_000),
            uid: None,
        }
    }

    pub fn join(&mut self, cluster: &str) -> ClusterId {
        let token = self.token(scope(cluster));
        let action = Action::Join { token, key: [1; 32], not_after: Millis(1 << 40) };
        match self.run(None, action).reply {
            Reply::Joined(JoinOutcome::Cluster { id, .. }) => id,
            other => panic!("{other:?}"),
        }
    }

    pub fn id(&self, cluster: &str) -> ClusterId {
        self.state.cluster_named(&name(cluster)).unwrap().id
    }

    pub fn open(&mut self, cluster: &str, by: InstanceId) -> Result<(), SessionError> {
        let action = Action::OpenSession {
            cluster: self.id(cluster),
            session: session(self.serial),
            instance: by,
            uid: None,
            resume: None,
        };
        self.fresh();
        match self.run(agent(cluster), action).reply {
            Reply::Session(result) => result,
            other => panic!("{other:?}"),
        }
    }

    pub fn applied(&mut self, cluster: &str, changes: Vec<CatalogChange>) -> ApplyOutcome {
        let member = self.state.cluster_named(&name(cluster)).unwrap();
        let current = member.session.as_ref().unwrap();
        let action = Action::Catalog {
            cluster: member.id,
            session: current.id,
            sequence: current.sequence + 1,
            changes,
        };
        self.run(agent(cluster), action)
    }

    pub fn write(&mut self, cluster: &str, changes: Vec<CatalogChange>) -> CatalogResult {
        match self.applied(cluster, changes).reply {
            Reply::Catalog(Ok(result)) => result,
            other => panic!("{other:?}"),
        }
    }

    /// Writes changes and asserts that none is refused.
    pub fn put(&mut self, cluster: &str, changes: Vec<CatalogChange>) {
        assert_eq!(self.write(cluster, changes), CatalogResult::default());
    }

    pub fn member(&mut self, cluster: &str) -> ClusterId {
        let id = self.join(cluster);
        self.open(cluster, instance(1)).unwrap();
        self.put(cluster, vec![interest(&["shop"]), CatalogChange::PutBundle { bundle: bundle(cluster, 1) }]);
        id
    }

    pub fn lapse(&mut self, cluster: &str) {
        let member = self.state.cluster_named(&name(cluster)).unwrap();
        let session = member.session.as_ref().unwrap().id;
        let cluster = member.id;
        self.run(None, Action::Lapse { cluster, session });
    }

    /// Simulates the end of the catalog stream of the test cluster `east`, which closes its session.
    pub fn close(&mut self) {
        let member = self.state.cluster_named(&name("east")).unwrap();
        let (cluster, session) = (member.id, member.session.as_ref().unwrap().id);
        self.run(None, Action::Close { cluster, session });
    }

    pub fn revive(&mut self, cluster: &str) {
        let member = self.state.cluster_named(&name(cluster)).unwrap();
        let session = member.session.as_ref().unwrap().id;
        let cluster = member.id;
        self.run(None, Action::Revive { cluster, session });
    }

    pub fn remove(&mut self, cluster: &str) -> Reply {
        self.admin(AdminAction::RemoveCluster { name: name(cluster) })
    }

    pub fn drain(&mut self, cluster: &str, keep_percent: u8) -> Reply {
        self.admin(AdminAction::Drain {
            name: name(cluster),
            spec: DrainSpec { keep_percent, ..DrainSpec::default() },
        })
    }

    /// Limits a member's identity grant to one namespace, as if it had joined with that grant.
    pub fn grant_identities(&mut self, cluster: &str, namespace: &str) {
        let id = self.id(cluster);
        let cluster = std::sync::Arc::make_mut(self.state.clusters.get_mut(&id).unwrap());
        cluster.identities.namespaces = vec![namespace.to_owned()];
    }

    pub fn undrain(&mut self, cluster: &str) -> Reply {
        self.admin(AdminAction::Undrain { name: name(cluster) })
    }

    pub fn import(&self, cluster: &str, service: &str) -> Option<Import> {
        match crate::compute::compute_item(&self.state, self.id(cluster), &ViewKey::Import(key(service)))? {
            ViewItem::Import(import) => Some((*import).clone()),
            other => panic!("{other:?}"),
        }
    }

    pub fn peer(&self, cluster: &str, other: &str) -> Option<Peer> {
        match crate::compute::compute_item(&self.state, self.id(cluster), &ViewKey::Peer(name(other)))? {
            ViewItem::Peer(peer) => Some((*peer).clone()),
            other => panic!("{other:?}"),
        }
    }
}
