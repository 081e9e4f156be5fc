//! Tests Redis on an undeclared port between two meshed pods of one cluster, called by its cluster IP.

use anyhow::{Result, ensure};
use sealane_demo::harness::{
    ChildProcess, LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, inspect, manifests,
    wait,
};
use sealane_lab::fixtures::http_mesh as fixture;
use sealane_tests::third_party::applications::{InteractiveClient, run_client};
use sealane_tests::third_party::debian::{DebianProgram, with_libraries};
use sealane_tests::third_party::server;
use sealane_tests::{WAIT_TIMEOUT, beside_others, in_lab, namespace, skip};

const TEST_NAME: &str = "redis_works_between_meshed_pods_by_cluster_ip";
/// The Service's cluster IP. Nothing listens on it, so only the sidecar can take a connection to Redis.
const CLUSTER_IP: &str = "10.96.0.50";
/// The Service's port, and the port of Redis.
const REDIS_PORT: u16 = 6379;
const CAPTURE_PORT: u16 = 15_001;

fn find_redis() -> Result<DebianProgram> {
    with_libraries("redis-server", "redis-server", "usr/bin/redis-server")
}

/// Runs `inside_the_namespace` in its own network namespace, where it can redirect the cluster IP to the sidecar.
#[test]
fn redis_works_between_meshed_pods_by_cluster_ip() {
    if let Err(error) = find_redis() {
        return skip(TEST_NAME, &format!("{error:#}"));
    }
    beside_others(async || {
        let add_address = format!("address add {CLUSTER_IP} dev lo");
        namespace::run(TEST_NAME, "http_mesh::opaque_port::inside_the_namespace", &[&add_address]);
        Ok(())
    });
}

#[test]
#[ignore = "only inside the namespace that the test above makes"]
fn inside_the_namespace() {
    in_lab(async |lab| {
        let redis = find_redis()?;
        let federation = LocalFederation::of(lab, 1).await?;
        let mut east =
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 1).without_gateway()).await?;
        let _redis = start_redis(lab, &mut east, &redis).await?;
        let mut caller = LocalPodSpec::client("caller", "caller", lab.address(1, 110), 15_008).meshed();
        caller.options = vec![format!("--capture=127.0.0.1:{CAPTURE_PORT}")];
        east.start_pod(caller).await?;
        namespace::apply_nft_rules(&format!(
            "table ip capture {{
               chain output {{
                 type nat hook output priority -100;
                 meta mark 0x5ea1 return
                 ip daddr {CLUSTER_IP} meta l4proto tcp redirect to :{CAPTURE_PORT}
               }}
             }}"
        ))?;

        let cli = redis.sibling("redis-cli")?;
        let (caller, called) = (east.pod("caller")?.admin, east.pod("cache-1")?.admin);
        let mtls_calls = async || -> Result<usize> {
            let connections = inspect::connections(called).await?;
            let peers = connections.iter().filter_map(|connection| connection.peer_identity.as_deref());
            Ok(peers.filter(|peer| peer.ends_with("/ns/shop/sa/caller")).count())
        };
        wait::until_true("Redis responds over mTLS", WAIT_TIMEOUT, async || {
            Ok(run_client(&cli, &["-h", CLUSTER_IP, "PING"], None).await? == b"PONG\n"
                && mtls_calls().await? > 0)
        })
        .await?;
        let before = mtls_calls().await?;
        let calls = use_redis(lab, &cli).await?;
        let are_logged = async || Ok(mtls_calls().await? >= before + calls);
        wait::until_true("the called sidecar has logged every call as mTLS", WAIT_TIMEOUT, are_logged)
            .await?;
        let requests = inspect::requests_total(caller).await?;
        ensure!(requests == 0, "the calling sidecar counted {requests} HTTP requests");
        Ok(())
    });
}

/// Starts Redis in the meshed pod `cache-1`, behind the unexported Service `cache`.
async fn start_redis(lab: &LocalLab, site: &mut LabCluster, redis: &DebianProgram) -> Result<ChildProcess> {
    let pod = fixture::server_pod(lab, site, "cache", 1).meshed();
    let (address, ip) = (pod.address, pod.address.to_string());
    let arguments = ["--bind", &ip, "--save", "", "--protected-mode", "no"];
    let process = server::start(lab, redis, "redis", &arguments, (address, REDIS_PORT).into()).await?;
    site.start_pod(pod).await?;
    let undeclared = |manifest: String| manifest.replace("name: http", "name: redis");
    let service = manifests::service("shop", "cache", REDIS_PORT) + &format!("  clusterIP: {CLUSTER_IP}\n");
    site.apply("shop.cache.service", &undeclared(service))?;
    let slice = manifests::slice(site.name(), "shop", "cache", "cache-1", address, REDIS_PORT);
    site.apply("shop.cache.cache-1.slice", &undeclared(slice))?;
    Ok(process)
}

/// Stores and reads a large value, and pushes a message to an idle subscriber. Returns the number of connections.
async fn use_redis(lab: &LocalLab, cli: &DebianProgram) -> Result<usize> {
    let mut subscriber = InteractiveClient::start(cli, &["-h", CLUSTER_IP, "SUBSCRIBE", "news"])?;
    subscriber.expect_output("news").await?;
    let (file, value) =
        (lab.path().join("value"), (0..250_000).flat_map(u32::to_be_bytes).collect::<Vec<_>>());
    std::fs::write(&file, &value)?;
    run_client(cli, &["-h", CLUSTER_IP, "-x", "SET", "large"], Some(&file)).await?;
    let stored = run_client(cli, &["-h", CLUSTER_IP, "--raw", "GET", "large"], None).await?;
    ensure!(stored.strip_suffix(b"\n") == Some(&value[..]), "the value differs: {} bytes", stored.len());
    run_client(cli, &["-h", CLUSTER_IP, "PUBLISH", "news", "forty-two"], None).await?;
    subscriber.expect_output("forty-two").await?;
    Ok(4)
}
