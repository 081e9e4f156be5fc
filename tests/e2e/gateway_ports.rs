//! Tests gateway ports, at which a gateway accepts calls from pods without a proxy. Only agents on Kubernetes configure
//! them, so a fake agent makes a real gateway of `east` open one. That gateway forwards to `west`, which has no fake
//! components.

mod agent;
mod canary;

use anyhow::{Result, ensure};
use sealane_core::identity::SpiffeId;
use sealane_core::model::endpoint::{GatewayAddress, GatewayHost, Locality};
use sealane_core::model::service::{
    InternalTrafficPolicy, Port, Protocol, ServiceType, SessionAffinity, Tier,
};
use sealane_core::name::{ClusterName, PortName};
use sealane_core::view::{Candidate, CandidateRoute, Import};
use sealane_demo::harness::{ChildProcess, LabCluster, LocalLab, http, inspect, wait};
use sealane_lab::faults::flood::{self, ConnectionOutcome};
use sealane_lab::faults::forge;
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, in_lab};
use sealane_proto::Wire;
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::proxy_item::Kind;
use sealane_proto::types::v1 as types;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use tokio::sync::watch;

/// The numbers of two test lab subnets: one for the gateway and its agent, and one for the callers.
const GATEWAY_NETWORK: u8 = 5;
const CALLER_NETWORK: u8 = 6;
const GATEWAY_PORT: u16 = 20_000;
const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: echo\r\nconnection: close\r\n\r\n";
/// The length of the TLS alert that rejects a ClientHello.
const ALERT: usize = 7;

#[test]
fn gateway_port_accepts_only_pods() {
    in_lab(async |lab| {
        let pair = ClusterPair::new(lab, 1).await?;
        let [pod, prober, unknown_host] = [1, 2, 3].map(|host| lab.address(CALLER_NETWORK, host));
        let delta = wire::ProxyDelta {
            version: 1,
            revision: Some(types::Revision { generation: 1, index: 1 }),
            full: true,
            upserts: vec![peer(&pair.east, true)?, peer(&pair.west, false)?, import(&pair.west)?],
            origins: Some(origins(pod, prober)),
            ..Default::default()
        };
        let authority = forge::authority(&pair.east)?;
        let (_, deltas) = watch::channel(delta);
        let _agent = agent::serve(lab.socket(GATEWAY_NETWORK, 2, 15_000), "east", authority, deltas).await?;
        let [inbound, admin, gateway_port] =
            [15_443, 15_100, GATEWAY_PORT].map(|port| lab.socket(GATEWAY_NETWORK, 1, port));
        let _gateway = gateway(lab, &pair.east, inbound, admin).await?;

        let send = async |from: Ipv4Addr, to: SocketAddr, bytes: &[u8]| {
            flood::send_and_wait(from.into(), to, bytes, WAIT_TIMEOUT).await
        };
        let outcome = send(pod, gateway_port, REQUEST).await?;
        ensure!(matches!(outcome, ConnectionOutcome::Closed(1..)), "a pod is not answered: {outcome:?}");
        for (who, from) in
            [("an agent, which only asks whether somebody listens", prober), ("no pod", unknown_host)]
        {
            let outcome = send(from, gateway_port, REQUEST).await?;
            ensure!(outcome == ConnectionOutcome::Closed(0), "{who} is answered: {outcome:?}");
        }
        wait::until_ok("the unknown caller is counted", WAIT_TIMEOUT, async || {
            let unknown = [("reason", "unknown_origin")];
            let unknown = inspect::metric(admin, "sealane_proxy_turned_away_total", &unknown).await?;
            ensure!(unknown == 1, "{unknown} callers were not known");
            Ok(())
        })
        .await?;

        // The gateway's inbound port for other clusters never forwards to an import.
        let hello = flood::client_hello("p80.echo.shop.svc.clusterset.local")?;
        for from in [pod, unknown_host] {
            let outcome = send(from, inbound, &hello).await?;
            ensure!(
                outcome == ConnectionOutcome::Closed(ALERT),
                "the gateway relays to another cluster: {outcome:?}"
            );
        }
        called_once(&pair.west).await
    });
}

/// Checks that exactly one call from a gateway reached the application: that of the known pod, with that pod's identity.
async fn called_once(west: &LabCluster) -> Result<()> {
    let mut records = inspect::connections(west.pod("echo-1")?.admin).await?;
    records.retain(|record| record.peer_identity.as_deref().is_some_and(|id| id.contains("/sealane/")));
    let callers: Vec<_> = records.iter().filter_map(|record| record.peer_identity.as_deref()).collect();
    let web = "spiffe://east.sealane.local/sealane/gateway/ns/shop/sa/web";
    ensure!(callers == [web], "gateways called for {callers:?}");
    Ok(())
}

/// Starts a gateway with only a ServiceAccount token, as on Kubernetes. Its gateway ports are open once it is ready.
async fn gateway(
    lab: &LocalLab,
    east: &LabCluster,
    inbound: SocketAddr,
    admin: SocketAddr,
) -> Result<ChildProcess> {
    let token = lab.path().join("gateway.token");
    std::fs::write(&token, "a token")?;
    let (token, root) = (token.display().to_string(), east.state().join("ca/root.pem").display().to_string());
    let (agent, at) = (lab.socket(GATEWAY_NETWORK, 2, 15_000).to_string(), inbound.to_string());
    let tells = admin.to_string();
    let args = ["proxy", "--role", "gateway", "--inbound", &at, "--admin", &tells, "--agent", &agent];
    let more = ["--agent-root-file", &root, "--service-account-token-file", &token];
    let mut gateway = lab.launcher().start("gateway-with-a-door", &[&args[..], &more].concat())?;
    gateway.ready().await?;
    wait::until_true("the gateway listens at its door", WAIT_TIMEOUT, async || {
        Ok(http::get(admin, "/readyz").await?.status == 200)
    })
    .await?;
    Ok(gateway)
}

/// The `Origins` message that tells the gateway who owns which source address: one pod without a proxy, and one agent.
fn origins(pod: Ipv4Addr, agent: Ipv4Addr) -> wire::Origins {
    let web = wire::Workload { namespace: "shop".to_owned(), service_account: "web".to_owned() };
    let origin = |address: Ipv4Addr, workload| wire::Origin { address: address.octets().to_vec(), workload };
    let upserts = vec![origin(pod, Some(web)), origin(agent, None)];
    wire::Origins { watched: true, upserts, ..Default::default() }
}

fn peer(site: &LabCluster, own: bool) -> Result<wire::ProxyItem> {
    let trust_domain = format!("{}.sealane.local", site.name());
    let roots = vec![forge::authority(site)?.root_certificate().to_vec()];
    let bundle = types::Bundle { trust_domain: trust_domain.clone(), sequence: 1, refresh_hint_s: 60, roots };
    let peer = wire::TrustedPeer {
        identities: None,
        name: site.name().to_owned(),
        trust_domain,
        bundle: Some(bundle),
        exports_to_us: true,
        imports_from_us: true,
        probes: Vec::new(),
        own,
        foreign: None,
    };
    Ok(wire::ProxyItem { kind: Some(Kind::Peer(peer)) })
}

/// Builds the proxy configuration item that imports `shop/echo` through the given cluster's gateway. It includes a gateway
/// port, at which pods without a proxy call the import.
fn import(of: &LabCluster) -> Result<wire::ProxyItem> {
    let gateway = of.gateway_address();
    let account = &of.pod("echo-1")?.spec.account;
    let identity = SpiffeId::parse(&format!("spiffe://{}.sealane.local/ns/shop/sa/{account}", of.name()))?;
    let (port, cluster): (PortName, ClusterName) = ("http".parse()?, of.name().parse()?);
    let path = CandidateRoute::Gateway {
        address: GatewayAddress { host: GatewayHost::Ip(gateway.ip()), port: gateway.port() },
        locality: Locality::default(),
        weights: BTreeMap::from([(port.clone(), 1)]),
        milli_weights: BTreeMap::new(),
        identities: BTreeSet::from([identity]),
        answered: BTreeMap::new(),
        endpoints: Vec::new(),
    };
    let import = Import {
        service: "shop/echo".parse()?,
        service_type: ServiceType::ClusterSetIp,
        ports: vec![Port { name: port, protocol: Protocol::Tcp, port: 80, app_protocol: None }],
        session_affinity: SessionAffinity::None,
        session_affinity_timeout_s: None,
        internal_traffic_policy: InternalTrafficPolicy::Cluster,
        traffic_distribution: None,
        ip_families: Vec::new(),
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
        clusters: BTreeSet::from([cluster.clone()]),
        candidates: vec![Candidate { draining: false, tier: Tier::Remote, cluster, path }],
        unreached: BTreeMap::new(),
        headless: None,
        routing: None,
    };
    let gateway_port = wire::GatewayPort { port: 80, listen: GATEWAY_PORT.into(), endpoint: String::new() };
    let outbound = wire::Outbound {
        import: Some(import.to_wire()),
        gateway_ports: vec![gateway_port],
        ..Default::default()
    };
    Ok(wire::ProxyItem { kind: Some(Kind::Outbound(outbound)) })
}
