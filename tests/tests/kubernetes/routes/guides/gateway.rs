//! The Gateway of `ingress.md`, under steady HTTPS load from the other cluster.
//!
//! Each step waits for its effect and not for a time, so a slow machine only makes the test longer.

use super::page::GuidePage;
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use sealane_demo::echo_app::Greeting;
use sealane_demo::harness::ingress::{HOST, new_certificate};
use sealane_demo::harness::wait::until_true;
use sealane_lab::https_client::{HttpVersion, HttpsConnection};
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::clusters::{Environment, ObjectKind, PodNetwork};
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpSocket;
use tokio::time::{sleep, timeout};
use tokio_rustls::rustls::pki_types::CertificateDer;

const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
/// The longest step starts and stops two pods, one after the other.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
const DEPLOYMENT: &str = "deployment/sealane-ingress-public";
const BACKEND: &str = "store";
/// The chart could not create it, because the CRDs were installed later.
pub(crate) const CLASS: &str = "apiVersion: gateway.networking.k8s.io/v1\nkind: GatewayClass\nmetadata: {name: sealane}\n\
                     spec: {controllerName: sealane.dev/ingress}\n";

struct OutsideClient {
    network: PodNetwork,
    address: SocketAddr,
}

impl OutsideClient {
    /// Opens a connection, whose first request must succeed. Also returns the cluster that responded.
    async fn connect(
        &self,
        version: HttpVersion,
        roots: &[CertificateDer<'_>],
    ) -> Result<(HttpsConnection, String)> {
        let socket = self.network.within(|| Ok(TcpSocket::new_v4()?))?;
        let stream = timeout(WAIT_TIMEOUT, socket.connect(self.address)).await?.context("cannot connect")?;
        let mut connection =
            HttpsConnection::open(stream, sealane_trust::tls::web_client(roots)?, HOST, version).await?;
        let response = connection.get(HOST).await?.context("a new connection served no request")?;
        Ok((connection, response.json::<Greeting>()?.cluster))
    }

    async fn wait_for_west(&self, roots: &[CertificateDer<'_>]) -> Result<()> {
        let responds = async || Ok(self.connect(HttpVersion::Http1, roots).await?.1 == "west");
        until_true("west responds through the Gateway", STEP_TIMEOUT, responds).await.map(drop)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConnectionReuse {
    Never,
    UntilClosed,
}

/// The requests of one client. It repeats a request only as [`HttpsConnection::get`] allows, and at most once.
#[derive(Debug)]
struct HttpsLoad {
    version: HttpVersion,
    reuse: ConnectionReuse,
    connections: Cell<u32>,
    last_cluster: RefCell<String>,
}

impl HttpsLoad {
    fn new(version: HttpVersion, reuse: ConnectionReuse) -> Self {
        HttpsLoad { version, reuse, connections: Cell::new(0), last_cluster: RefCell::default() }
    }

    async fn run_until_failure(&self, client: &OutsideClient, roots: &[CertificateDer<'_>]) -> Result<()> {
        loop {
            self.use_connection(client, roots)
                .await
                .with_context(|| format!("a request failed: {self:?}"))?;
        }
    }

    async fn use_connection(&self, client: &OutsideClient, roots: &[CertificateDer<'_>]) -> Result<()> {
        let (mut connection, mut cluster) = client.connect(self.version, roots).await?;
        self.connections.set(self.connections.get() + 1);
        loop {
            self.last_cluster.replace(cluster);
            sleep(REQUEST_INTERVAL).await;
            if self.reuse == ConnectionReuse::Never {
                return Ok(());
            }
            let Some(response) = connection.get(HOST).await? else { return Ok(()) };
            cluster = response.json::<Greeting>()?.cluster;
        }
    }
}

/// Waits until each client has a new response from this cluster.
async fn wait_for_responses(loads: &[HttpsLoad], cluster: &str) -> Result<()> {
    for load in loads {
        load.last_cluster.borrow_mut().clear();
        let has_response = async || Ok(load.last_cluster.borrow().as_str() == cluster);
        until_true(&format!("{cluster} responds to {load:?}"), STEP_TIMEOUT, has_response).await?;
    }
    Ok(())
}

/// Returns when the old pods and the backend are gone. A Deployment's status does not count the pods that still drain.
async fn roll_pods(environment: &Environment) -> Result<()> {
    let names = async |labels| {
        environment.namespace("west", "shop").fields(ObjectKind::Pod, labels, "/metadata/name").await
    };
    let old = names("sealane.dev/ingress").await?;
    ensure!(old.len() >= 2, "the Gateway's pods are {old:?}");
    environment.kubectl("west", &["rollout", "restart", "-nshop", DEPLOYMENT]).await?;
    let are_gone = async || {
        let pods = names("").await?;
        ensure!(!pods.iter().any(|pod| pod == BACKEND || old.contains(pod)), "{pods:?}");
        Ok(true)
    };
    until_true("the old pods are gone", STEP_TIMEOUT, are_gone).await.map(drop)
}

/// No request fails while the certificate changes, the Gateway's own cluster loses the backend, and its pods roll.
pub(crate) async fn survives_changes(environment: &Environment) -> Result<()> {
    let [(old, old_secret), (new, new_secret)] = [new_certificate()?, new_certificate()?];
    let roots = [old, new];
    environment.apply("west", CLASS).await?;
    environment.apply("west", &old_secret).await?;
    GuidePage::open(environment, "ingress.md")?.run_through(super::ROLLOUT).await?;
    let client = OutsideClient {
        network: super::pod(environment, "east", "plain").await?.network()?,
        address: super::node_port(environment, "west", "shop", "sealane-ingress-public").await?,
    };
    client.wait_for_west(&roots).await?;
    let loads = [
        HttpsLoad::new(HttpVersion::Http1, ConnectionReuse::Never),
        HttpsLoad::new(HttpVersion::Http1, ConnectionReuse::UntilClosed),
        HttpsLoad::new(HttpVersion::Http2, ConnectionReuse::UntilClosed),
    ];
    let persistent = &loads[1..];
    let changes = async {
        wait_for_responses(&loads, "west").await?;
        environment.apply("west", &new_secret).await?;
        client.wait_for_west(&roots[1..]).await.context("with the new certificate")?;
        environment.kubectl("west", &["delete", "-nshop", "pod", BACKEND, "--wait=false"]).await?;
        wait_for_responses(&loads, "east").await?;
        ensure!(
            persistent.iter().all(|load| load.connections.get() == 1),
            "a connection was lost: {loads:?}"
        );
        roll_pods(environment).await?;
        wait_for_responses(&loads, "east").await?;
        ensure!(
            persistent.iter().all(|load| load.connections.get() > 1),
            "an old pod still serves: {loads:?}"
        );
        anyhow::Ok(())
    };
    let requests = try_join_all(loads.iter().map(|load| load.run_until_failure(&client, &roots)));
    tokio::select! {
        result = changes => result,
        result = requests => result.map(drop),
    }
}
