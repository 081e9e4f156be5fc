//! Post-quantum key exchange between real processes.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{LabClusterSpec, LocalFederation, LocalLab, inspect, wait};
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, call, in_lab};
use sealane_trust::post_quantum::{POST_QUANTUM_ENV_VAR, PostQuantumMode};
use sealane_trust::tls::{AcceptAnySvid, TlsClientConfig};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

/// The servers require post-quantum key exchange, and the clusters have the default.
#[test]
fn components_use_post_quantum_key_exchange_and_fall_back_behind_a_firewall() {
    in_lab(async |lab| {
        let require = vec![(POST_QUANTUM_ENV_VAR.to_owned(), "require".to_owned())];
        let mut federation = LocalFederation::init(lab, &[], require).await?;
        federation.start(0).await?;
        federation.join().await?;
        let (east, west) = (LabClusterSpec::new("east", 1), LabClusterSpec::new("west", 3).tapped());
        let mut pair = ClusterPair::of(lab, federation, east, west).await?;
        for (admin, program, side) in [
            (pair.federation.servers[0].metrics, "federation", "client"),
            (pair.federation.servers[0].metrics, "federation", "server"),
            (pair.east.agent_admin(), "agent", "server"),
            (pair.east.pod("client")?.admin, "proxy", "client"),
            (pair.west.pod("echo-1")?.admin, "proxy", "server"),
        ] {
            let labels = [("side", side), ("key_exchange", "X25519MLKEM768")];
            wait_until_counted(admin, &format!("sealane_{program}_tls_handshakes_total"), &labels).await?;
        }
        servers_refuse_only_sealanes_classical_clients(lab, &pair.federation).await?;
        restarted_proxies_pass_a_firewall(&mut pair).await
    });
}

async fn wait_until_counted(admin: SocketAddr, metric: &str, labels: &[(&str, &str)]) -> Result<()> {
    let counted = async || Ok(inspect::metric(admin, metric, labels).await? > 0);
    wait::until_true(&format!("{metric}{labels:?} is above 0"), WAIT_TIMEOUT, counted).await.map(drop)
}

async fn servers_refuse_only_sealanes_classical_clients(
    lab: &LocalLab,
    federation: &LocalFederation,
) -> Result<()> {
    let context = federation.context.to_string_lossy();
    for (command, cause) in [
        (&["clusters"][..], "the server runs with --post-quantum require"),
        (&["token", "create", "--cluster", "north"], "This side runs with --post-quantum off"),
    ] {
        let arguments = [&["--post-quantum=off", "--credentials", &*context][..], command].concat();
        let output = lab.launcher().output(&arguments).await?;
        let text = String::from_utf8_lossy(&output.stderr);
        ensure!(!output.status.success() && text.contains(cause), "{text}");
    }
    let server = &federation.servers[0];
    wait_until_counted(server.metrics, "sealane_federation_post_quantum_refusals_total", &[]).await?;

    let kubelet = TlsClientConfig::new(PostQuantumMode::Off, None, Arc::new(AcceptAnySvid), &[]).preferred();
    let stream = TcpStream::connect(server.status).await?;
    let mut stream = TlsConnector::from(kubelet).connect("a.test".try_into()?, stream).await?;
    stream.write_all(b"GET /livez HTTP/1.1\r\nhost: a.test\r\nuser-agent: kube-probe/1.30\r\n\r\n").await?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).await?;
    ensure!(&status == b"HTTP/1.1 200", "{}", String::from_utf8_lossy(&status));
    Ok(())
}

/// As in an upgrade, new processes meet a firewall that they do not know.
async fn restarted_proxies_pass_a_firewall(pair: &mut ClusterPair) -> Result<()> {
    let ClusterPair { east, west, .. } = pair;
    let mut client = east.pods.remove("client").context("no client")?;
    client.kill_all();
    east.gateway.take().context("no gateway")?.kill();
    west.gateway_tap = None;
    let bind = async || Ok(Some(TcpListener::bind(west.gateway_address()).await?));
    let (listener, _) = wait::until("the relay's address is free", WAIT_TIMEOUT, bind).await?;
    let mut firewall = JoinSet::new();
    firewall.spawn(drop_large_client_hellos(listener, west.gateway_listen()));

    east.resume_gateway().await?;
    east.resume_pod(client.spec.clone()).await?;
    call(east, "echo").await.context("the first connection")?;
    let client = east.pod("client")?;
    wait::until_ok("the sidecar reports the fallback", WAIT_TIMEOUT, async || {
        let log = client.sidecar.as_ref().context("no sidecar")?.log_text();
        ensure!(log.contains("fell back to X25519"), "{log}");
        ensure!(inspect::metric(client.admin, "sealane_proxy_post_quantum_fallbacks_total", &[]).await? > 0);
        Ok(())
    })
    .await?;
    wait::until_true("the gateway's probe passes", WAIT_TIMEOUT, async || {
        Ok(inspect::metric(east.gateway_admin(), "sealane_proxy_probe_up", &[]).await? == 1)
    })
    .await?;
    Ok(())
}

async fn drop_large_client_hellos(listener: TcpListener, target: SocketAddr) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        connections.spawn(async move {
            let mut client = BufReader::new(client);
            if client.fill_buf().await?.len() > 1200 {
                return tokio::io::copy(&mut client, &mut tokio::io::sink()).await.map(drop);
            }
            tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(target).await?).await.map(drop)
        });
    }
}
