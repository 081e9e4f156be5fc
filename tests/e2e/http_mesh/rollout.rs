//! Steady HTTP/1.1 and gRPC load while a gateway and a pod are replaced, certificates and roots rotate, and the
//! configuration changes 50 times a second. Then the same load without any control plane.

use super::rotation::{self, Credentials};
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use sealane_demo::harness::{
    ChildProcess, LabCluster, LabClusterSpec, LocalFederation, LocalLab, http, inspect, manifests, wait,
};
use sealane_lab::fixtures::http_mesh::{self as fixture, APP_PORT, Connection};
use sealane_lab::grpc::EchoServer;
use sealane_lab::{WAIT_TIMEOUT, in_lab};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::time::MissedTickBehavior;

/// The delay between two requests on one connection.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);
/// The number of responses on each connection that a phase waits for.
const PHASE_RESPONSES: u64 = 20;
/// The number of responses on each connection without a control plane.
const OUTAGE_RESPONSES: u64 = 150;
/// The delay between two configuration changes.
const CHANGE_INTERVAL: Duration = Duration::from_millis(20);
/// The minimum number of changes that the caller's sidecar must apply. On a busy machine, the agents merge some changes.
const MIN_APPLIED_CHANGES: usize = 100;

#[test]
fn no_request_fails_during_a_rollout_or_a_control_plane_outage() {
    in_lab(async |lab| {
        let mut federation = LocalFederation::of(lab, 1).await?;
        let second_gateway = lab.socket(3, 10, 15_443);
        let east = LabClusterSpec::new("east", 1).without_gateway();
        let west = LabClusterSpec {
            agent: vec![format!("--gateway={second_gateway}")],
            ..LabClusterSpec::new("west", 3)
        };
        let (mut east, mut west) = tokio::try_join!(
            LabCluster::enrol(&federation, lab, rotation::with_short_ttl(east)),
            LabCluster::enrol(&federation, lab, rotation::with_short_ttl(west)),
        )?;
        let _second_gateway = fixture::start_gateway(&west, lab.launcher().binary(), second_gateway).await?;
        let pod = fixture::server_pod(lab, &west, "echo", 1).meshed();
        let ((), old_server) = tokio::try_join!(
            fixture::start_caller(lab, &mut east, &["echo"]),
            fixture::start_echo_pod(&mut west, "echo", pod),
        )?;
        fixture::export(&west, "echo")?;
        let admin = east.pod("caller")?.admin;
        wait_for_routes(admin, "gateway").await?;
        let address = fixture::wait_until_callable(east.pod("caller")?, "echo").await?;

        let load = Load::default();
        let phases = async {
            load.wait_for_responses("echo-1", PHASE_RESPONSES).await?;
            wait_for_routes(admin, "gateway-to-endpoint").await?;
            let new_server = change_everything(lab, &mut east, &mut west, &load, old_server).await?;

            load.phase.set("the agents and the server are down");
            federation.kill_all();
            east.kill_agent();
            west.kill_agent();
            let is_disconnected = async || Ok(!inspect::config(admin).await?.agent_connected);
            wait::until_true("the caller has lost its agent", WAIT_TIMEOUT, is_disconnected).await?;
            load.wait_for_responses("echo-2", OUTAGE_RESPONSES).await?;
            for mut connection in Connection::open_both(address).await? {
                connection.request().await.context("a request on a new connection failed")?;
            }
            load.is_stopped.set(true);
            // Keep the server running until the last request of the load has its response.
            Ok(new_server)
        };
        let [http1, grpc] = Connection::open_both(address).await?;
        let all = tokio::try_join!(phases, load.run(http1), load.run(grpc));
        all.with_context(|| format!("while {}", load.phase.get()))?;
        let sent = load.responses.borrow().values().sum();
        fixture::check_requests_counted(east.pod("caller")?, sent).await
    });
}

/// Rotates both clusters' roots and the proxies' certificates, and rolls out a gateway and a pod while both roots are
/// trusted. The configuration changes from the rollout until the previous roots are withdrawn.
///
/// Returns the new pod's server.
async fn change_everything(
    lab: &LocalLab,
    east: &mut LabCluster,
    west: &mut LabCluster,
    load: &Load,
    old_server: EchoServer,
) -> Result<EchoServer> {
    let caller = east.pod("caller")?.admin;
    let (caller_before, server_before) =
        tokio::try_join!(Credentials::of(caller), Credentials::of(west.pod("echo-1")?.admin))?;
    load.phase.set("the root rotations start");
    tokio::try_join!(rotation::rotate_root(lab, east), rotation::rotate_root(lab, west))?;
    load.phase.set("the proxies renew their certificates");
    caller_before.wait_for_renewal(caller).await?;
    server_before.wait_for_renewal(west.pod("echo-1")?.admin).await?;

    // A second handle on west's manifests, because the rollout borrows the cluster.
    let (west_manifests, is_done) = (LabCluster::stopped(lab, west.spec().clone()), Cell::new(false));
    let steps = async {
        let new_server = roll_out(lab, west, load, old_server).await?;
        wait_for_routes(caller, "gateway").await?;

        load.phase.set("the previous roots are withdrawn");
        caller_before.wait_for_new_root_alone(caller, "west").await?;
        server_before.wait_for_new_root_alone(west.pod("echo-2")?.admin, "east").await?;
        load.wait_for_responses("echo-2", PHASE_RESPONSES).await?;
        is_done.set(true);
        Ok(new_server)
    };
    Ok(tokio::try_join!(steps, change_config(&west_manifests, caller, &is_done))?.0)
}

/// Gives the Service `echo` another second port at every [`CHANGE_INTERVAL`], until `is_done` is set and the caller's
/// configuration has shown [`MIN_APPLIED_CHANGES`] of these ports.
async fn change_config(west: &LabCluster, caller_admin: SocketAddr, is_done: &Cell<bool>) -> Result<()> {
    let (mut ticks, start) = (tokio::time::interval(CHANGE_INTERVAL), Instant::now());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut applied = BTreeSet::new();
    for (written, port) in (1024..u16::MAX).enumerate() {
        let (count, elapsed) = (applied.len(), start.elapsed());
        let progress = format!("the caller applied {count} of {written} changes in {elapsed:.1?}");
        if count < MIN_APPLIED_CHANGES {
            ensure!(elapsed < WAIT_TIMEOUT, "{progress}");
        } else if is_done.get() {
            println!("{progress}");
            break;
        }
        let second_port = format!("  - name: other\n    protocol: TCP\n    port: {port}\n");
        west.apply("shop.echo.service", &(manifests::service("shop", "echo", 80) + &second_port))?;
        ticks.tick().await;
        let imports = inspect::config(caller_admin).await?.outbound;
        let ports = imports.iter().flat_map(|import| &import.ports).map(|port| port.port);
        applied.extend(ports.filter(|&port| port != 80));
    }
    Ok(())
}

/// Replaces west's first gateway, and the pod `echo-1` with `echo-2`. Returns the new pod's server.
///
/// The gateway's drain overlaps the pod's, which closes its sessions. Idle sessions would keep the gateway running for up
/// to 20 s.
async fn roll_out(
    lab: &LocalLab,
    west: &mut LabCluster,
    load: &Load,
    old_server: EchoServer,
) -> Result<EchoServer> {
    load.phase.set("a gateway drains");
    let old_gateway = west.gateway.take().context("west has no gateway")?;
    start_drain(&old_gateway, west.gateway_admin()).await?;
    load.wait_for_responses("echo-1", PHASE_RESPONSES).await?;

    load.phase.set("a pod starts");
    let pod = fixture::server_pod(lab, west, "echo", 2).meshed();
    let new_server = fixture::start_echo_pod(west, "echo", pod).await?;
    load.wait_for_responses("echo-2", 1).await?;

    load.phase.set("a pod terminates");
    let old_pod = west.pod_mut("echo-1")?;
    let (old_sidecar, admin) = (old_pod.sidecar.take().context("echo-1 has no sidecar")?, old_pod.admin);
    let slice = manifests::slice("west", "shop", "echo", "echo-1", old_pod.spec.address, APP_PORT);
    let terminating = slice.replace("ready: true", "ready: false\n    serving: true\n    terminating: true");
    west.apply("shop.echo.echo-1.slice", &terminating)?;
    start_drain(&old_sidecar, admin).await?;
    old_server.shutdown().await?;
    wait_for_exit(old_sidecar).await?;
    west.remove("shop.echo.echo-1.slice")?;
    west.remove("shop.echo-1.pod")?;

    load.phase.set("a new gateway starts");
    wait_for_exit(old_gateway).await?;
    let new_gateway = fixture::start_gateway(west, lab.launcher().binary(), west.gateway_listen()).await?;
    west.gateway = Some(new_gateway);
    Ok(new_server)
}

/// Sends SIGTERM to a proxy, and waits until it is no longer ready.
async fn start_drain(proxy: &ChildProcess, admin: SocketAddr) -> Result<()> {
    proxy.signal(Signal::TERM)?;
    // A failed request counts too: a proxy without connections exits at once.
    let is_draining = async || Ok(!http::get(admin, "/readyz").await.is_ok_and(|ready| ready.status == 200));
    wait::until_true(&format!("{} drains", proxy.name()), WAIT_TIMEOUT, is_draining).await?;
    Ok(())
}

/// Waits until a draining proxy exits. Fails if it had to cut off connections.
async fn wait_for_exit(mut proxy: ChildProcess) -> Result<()> {
    let name = proxy.name().to_owned();
    let (status, _) =
        wait::until(&format!("{name} has exited"), WAIT_TIMEOUT, async || Ok(proxy.exit_status())).await?;
    let log = proxy.log_text();
    ensure!(status.success() && !log.contains("did not end in time"), "{name}, {status}:\n{log}");
    Ok(())
}

/// Waits until the caller has a candidate with this path through each of the two gateways.
async fn wait_for_routes(caller_admin: SocketAddr, path: &str) -> Result<()> {
    let has_both = async || {
        let config = inspect::config(caller_admin).await?;
        Ok(config.candidates("shop/echo").filter(|candidate| candidate.path == path).count() == 2)
    };
    wait::until_true("the caller has both gateways", WAIT_TIMEOUT, has_both).await?;
    Ok(())
}

/// A load in which no request may fail.
struct Load {
    /// The number of responses, by protocol and pod.
    responses: RefCell<BTreeMap<(&'static str, String), u64>>,
    /// What the test is doing, for the message of a failure.
    phase: Cell<&'static str>,
    is_stopped: Cell<bool>,
}

impl Default for Load {
    fn default() -> Self {
        Load {
            responses: RefCell::default(),
            phase: Cell::new("nothing changes"),
            is_stopped: Cell::new(false),
        }
    }
}

impl Load {
    /// Sends requests on one connection until the load is stopped, or a request fails.
    async fn run(&self, mut connection: Connection) -> Result<()> {
        let protocol = connection.protocol();
        while !self.is_stopped.get() {
            let pod =
                connection.request().await.with_context(|| format!("a request over {protocol} failed"))?;
            *self.responses.borrow_mut().entry((protocol, pod)).or_default() += 1;
            tokio::time::sleep(REQUEST_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until a pod has sent this many more responses over each protocol.
    async fn wait_for_responses(&self, pod: &str, more: u64) -> Result<()> {
        let count = |protocol| self.responses.borrow().get(&(protocol, pod.to_owned())).copied().unwrap_or(0);
        let goals = Connection::PROTOCOLS.map(|protocol| (protocol, count(protocol) + more));
        let is_reached = async || Ok(goals.iter().all(|&(protocol, goal)| count(protocol) >= goal));
        wait::until_true(&format!("{pod} has sent {more} more responses"), WAIT_TIMEOUT, is_reached).await?;
        Ok(())
    }
}
