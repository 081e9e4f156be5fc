//! The Gateway of `ingress.md`, under steady HTTPS load from the other cluster.

use super::page::GuidePage;
use crate::clusters::POD_START_TIMEOUT;
use anyhow::{Context, Result};
use sealane_demo::echo_app::Greeting;
use sealane_demo::harness::http::REQUEST_TIMEOUT;
use sealane_demo::harness::ingress::{https_over, new_certificate};
use sealane_demo::harness::wait::until_true;
use sealane_tests::clusters::{Environment, PodNetwork};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;
use tokio_rustls::rustls::pki_types::CertificateDer;

const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
const DEPLOYMENT: &str = "deployment/sealane-ingress-public";
/// The chart could not create it, because the CRDs were installed later.
const CLASS: &str = "apiVersion: gateway.networking.k8s.io/v1\nkind: GatewayClass\nmetadata: {name: sealane}\n\
                     spec: {controllerName: sealane.dev/ingress}\n";

struct OutsideClient {
    network: PodNetwork,
    address: SocketAddr,
}

impl OutsideClient {
    /// Sends one request on a new connection, and returns the cluster that answers.
    async fn get(&self, roots: &[CertificateDer<'_>]) -> Result<String> {
        let stream =
            self.network.within(|| Ok(TcpStream::connect_timeout(&self.address, REQUEST_TIMEOUT)?))?;
        stream.set_nonblocking(true)?;
        let mut connection = https_over(stream.try_into()?, roots).await?;
        Ok(connection.get_with_marker("outside").await?.json::<Greeting>()?.cluster)
    }

    async fn wait_for(&self, cluster: &str, roots: &[CertificateDer<'_>]) -> Result<()> {
        let answers = async || Ok(self.get(roots).await? == cluster);
        until_true(&format!("{cluster} answers through the Gateway"), POD_START_TIMEOUT, answers)
            .await
            .map(drop)
    }

    async fn load_until_failure(&self, roots: &[CertificateDer<'_>]) -> Result<()> {
        loop {
            self.get(roots).await.context("a request of the steady load failed")?;
            tokio::time::sleep(REQUEST_INTERVAL).await;
        }
    }
}

/// No request fails while the certificate changes, the Gateway's pods roll, and its own cluster loses the backend.
pub(super) async fn survives_changes(environment: &Environment, page: &mut GuidePage<'_>) -> Result<()> {
    let [(old, old_secret), (new, new_secret)] = [new_certificate()?, new_certificate()?];
    let roots = [old, new];
    environment.apply("west", CLASS).await?;
    environment.apply("west", &old_secret).await?;
    page.run_through("rollout status").await?;
    let client = OutsideClient {
        network: super::pod(environment, "east", "plain").await?.network()?,
        address: super::node_port(environment, "west", "shop", "sealane-ingress-public").await?,
    };
    client.wait_for("west", &roots).await?;
    let changes = async {
        environment.apply("west", &new_secret).await?;
        client.wait_for("west", &roots[1..]).await.context("with the new certificate")?;
        environment.kubectl("west", &["rollout", "restart", "-nshop", DEPLOYMENT]).await?;
        environment.kubectl("west", &["delete", "-nshop", "pod/store"]).await?;
        client.wait_for("east", &roots).await?;
        let state = "-ojsonpath={.status.replicas} {.status.updatedReplicas} {.status.readyReplicas}";
        let has_rolled =
            async || Ok(environment.kubectl("west", &["get", "-nshop", DEPLOYMENT, state]).await? == "2 2 2");
        until_true("the Gateway's pods have rolled", POD_START_TIMEOUT, has_rolled).await.map(drop)
    };
    tokio::select! {
        result = changes => result,
        result = client.load_until_failure(&roots) => result,
    }
}
