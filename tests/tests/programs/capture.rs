//! Tests transparent capture with the real proxy and the kernel's redirect, in a user and network namespace.

mod egress;

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, http, inspect, wait,
};
use sealane_tests::outside::{IPV6_ADDRESS, LOCAL_ROUTE};
use sealane_tests::{WAIT_TIMEOUT, beside_others, in_lab, namespace};
use std::net::{IpAddr, SocketAddr};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// The address of the proxy's capture listener, to which traffic of both IP families is redirected.
const LISTENER: &str = "[::]:15001";
/// Destination addresses that belong to no imported service, one per IP family.
const ELSEWHERE: [&str; 2] = ["10.77.0.2", "fd77::2"];

/// Runs the ignored test `inside_the_namespace` as root in its own user and network namespaces.
#[test]
fn captured_connections_are_proxied_passed_through_or_refused() {
    let add = |address: &str| format!("address add {address} dev lo");
    let commands =
        [add(ELSEWHERE[0]), add(ELSEWHERE[1]), add(&IPV6_ADDRESS.to_string()), LOCAL_ROUTE.to_owned()];
    let commands = commands.each_ref().map(String::as_str);
    beside_others(async || {
        namespace::run("exclusions_come_before_captures", "capture::inside_the_namespace", &commands);
        Ok(())
    });
}

/// Redirects connections that are bound for these addresses to the capture listener, except the proxy's own connections.
fn redirect(addresses: &[SocketAddr]) -> Result<()> {
    let rule = |address: &SocketAddr| {
        let family = if address.is_ipv4() { "ip" } else { "ip6" };
        format!("{family} daddr {} tcp dport {} redirect to :15001\n", address.ip(), address.port())
    };
    namespace::apply_nft_rules(&format!(
        "table inet capture {{
           chain output {{
             type nat hook output priority -100;
             meta mark 0x5ea1 return
             {}
           }}
         }}",
        addresses.iter().map(rule).collect::<String>()
    ))
}

/// Starts `east`, whose client's traffic is captured, and `west`, which serves `shop/echo`. They are in separate networks.
async fn sites(lab: &LocalLab) -> Result<(LocalFederation, LabCluster, LabCluster)> {
    let federation = LocalFederation::create(lab, &[]).await?;
    let (east, mut west) = tokio::try_join!(
        LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 1)),
        LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 3))
    )?;
    west.serve("shop", "echo", 80)?;
    let echo = LocalPodSpec::server("echo-1", "echo", lab.address(9, 10), 8080, 15_008).of("echo");
    west.start_pod(echo).await?;
    west.export("shop", "echo")?;
    Ok((federation, east, west))
}

/// The imported address of `shop/echo` in cluster `east`.
async fn import_of(east: &LabCluster) -> Result<SocketAddr> {
    let file = east.out().join("serviceimports/shop.echo.yaml");
    let (ip, _) = wait::until("east imports shop/echo", WAIT_TIMEOUT, async || {
        let text = std::fs::read_to_string(&file)?;
        let quotes = |c: char| c == '-' || c == '"' || c == '\'' || c.is_whitespace();
        Ok(text.lines().find_map(|l| l.trim_matches(quotes).parse::<IpAddr>().ok()))
    })
    .await?;
    Ok((ip, 80).into())
}

/// Waits until a proxy has recorded `count` connections in this direction, and returns them.
async fn recorded(admin: SocketAddr, direction: &str, count: usize) -> Result<Vec<serde_json::Value>> {
    let what = format!("{count} {direction} connections are in the record");
    let (found, _) = wait::until(&what, WAIT_TIMEOUT, async || {
        let all: Vec<serde_json::Value> = http::get(admin, "/connections").await?.json()?;
        let found: Vec<_> = all.into_iter().filter(|c| c["direction"] == direction).collect();
        ensure!(found.len() >= count, "there are {found:?}");
        Ok(Some(found))
    })
    .await?;
    Ok(found)
}

/// Starts an echo server without a proxy.
async fn plain(address: &str) -> Result<SocketAddr> {
    let listener = TcpListener::bind((address, 0)).await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut all = Vec::new();
                // Echo the data only if the read succeeded: otherwise the client is gone.
                if stream.read_to_end(&mut all).await.is_ok() {
                    let _ = stream.write_all(&all).await;
                }
            });
        }
    });
    Ok(address)
}

#[test]
#[ignore = "only inside the namespace that the test above makes"]
fn inside_the_namespace() {
    in_lab(async |lab| {
        let (federation, mut east, west) = sites(lab).await?;
        let import = import_of(&east).await?;
        let elsewhere = [plain(ELSEWHERE[0]).await?, plain(ELSEWHERE[1]).await?];
        // Also redirect the proxy's own destinations: its agent and the other cluster's gateway.
        let own = [east.agent_listen(), west.gateway_address()];
        // All processes share one host here, so stop east's gateway, whose probes would be captured.
        if let Some(gateway) = east.gateway.take() {
            gateway.kill();
        }
        redirect(&[&[import], &elsewhere[..], &own].concat())?;
        let mut client = LocalPodSpec::client("client", "client", lab.address(8, 10), 15_008);
        client.options = ["--capture", LISTENER].map(str::to_owned).to_vec();
        // Start the proxy while the capture redirect is active. Its own connection to the agent must not be redirected back
        // to it.
        east.start_pod(client).await?;
        let admin = east.pod("client")?.admin;
        wait::until_true("an import is carried", WAIT_TIMEOUT, async || {
            let answer = http::get_with_marker(import, "captured", WAIT_TIMEOUT)
                .await?
                .json::<sealane_demo::echo_app::Greeting>()?;
            Ok(answer.name == "west/echo-1")
        })
        .await?;
        let carried = recorded(admin, "outbound", 1).await?;
        let last = carried.last().context("none")?;
        ensure!(last["service"] == "shop/echo" && last["peer_cluster"] == "west", "{last}");
        let before = recorded(admin, "passthrough", 0).await?;
        ensure!(
            before.iter().all(|c| own.iter().all(|a| c["upstream"] != a.to_string())),
            "the proxy's own: {before:?}"
        );
        for address in elsewhere {
            passed_on(address).await?;
        }
        let passed = recorded(admin, "passthrough", before.len() + 2).await?;
        ensure!(passed.len() == before.len() + 2, "two were made, and these were captured: {passed:?}");
        for address in elsewhere {
            ensure!(passed.iter().any(|c| c["upstream"] == address.to_string()), "{address}: {passed:?}");
        }
        refused(admin).await?;
        // The proxy is still connected to its agent.
        let config = inspect::config(admin).await?;
        ensure!(config.agent_connected, "its agent is lost");
        ensure!(recorded(admin, "passthrough", 0).await?.len() == passed.len(), "something went round");
        egress::observe_and_enforce(lab, &federation, &mut east).await?;
        restart_alone(&mut east).await?;
        passed_on(elsewhere[0]).await.context("after a restart without an agent")
    });
}

/// Restarts the sidecar while its agent is down.
async fn restart_alone(east: &mut LabCluster) -> Result<()> {
    let saved = east.pod("client")?.state.join("config.bin");
    wait::until_true("the configuration is saved", WAIT_TIMEOUT, async || Ok(saved.exists())).await?;
    east.kill_agent();
    let client = east.pod_mut("client")?;
    client.kill_all();
    let spec = client.spec.clone();
    east.resume_pod(spec).await
}

/// Checks that captured traffic to an address that is not an imported service passes through unchanged, in both directions.
async fn passed_on(elsewhere: SocketAddr) -> Result<()> {
    let sent = [&sealane_trust::random::<4096>()?[..], b"GET / HTTP/1.1\r\n\r\n"].concat();
    let mut stream = TcpStream::connect(elsewhere).await?;
    stream.write_all(&sent).await?;
    stream.shutdown().await?;
    let mut back = Vec::new();
    tokio::time::timeout(WAIT_TIMEOUT, stream.read_to_end(&mut back)).await.context("no end")??;
    ensure!(back == sent, "{} bytes came back of {}", back.len(), sent.len());
    Ok(())
}

/// A connection made directly to the capture listener is refused.
async fn refused(admin: SocketAddr) -> Result<()> {
    // Accept an error from either the connect or the read: if the proxy's reset arrives quickly, the connect itself fails.
    let read = async { TcpStream::connect(LISTENER).await?.read(&mut [0; 1]).await };
    let read = tokio::time::timeout(WAIT_TIMEOUT, read).await.context("it hangs")?;
    ensure!(read.is_err(), "it was not reset: {read:?}");
    let labels = [("reason", "made_to_the_capture_listener")];
    wait::until_ok("the refusal is counted", WAIT_TIMEOUT, async || {
        let counted = inspect::metric(admin, "sealane_proxy_turned_away_total", &labels).await?;
        ensure!(counted == 1, "it was counted {counted} times");
        Ok(())
    })
    .await?;
    Ok(())
}
