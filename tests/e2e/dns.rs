//! DNS queries for `clusterset.local` against real agents.

use anyhow::{Context, Result, bail, ensure};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use rustix::process::Signal;
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalPodSpec, http, inspect, wait};
use sealane_lab::fixtures::dns::{QUERY_TIMEOUT, query, server, site_with_dns};
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, in_lab};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Waits until a name has this answer. Returns how long that took.
async fn wait_for_answer(
    server: SocketAddr,
    name: &str,
    code: ResponseCode,
    records: &[&str],
) -> Result<Duration> {
    let what = format!("{name} is answered {code} {records:?}");
    wait::until_true(&what, WAIT_TIMEOUT, async || {
        let response = query(server, name, RecordType::A).await?;
        if response.0 != code || response.1 != records {
            bail!("it is answered {response:?}");
        }
        Ok(true)
    })
    .await
}

/// The clusterset IP address of a service that a cluster imports.
async fn own_address(site: &LabCluster, service: &str) -> Result<IpAddr> {
    let config = inspect::config(site.pod("client")?.admin).await?;
    let found = config.outbound.iter().find(|o| o.service == service).context("it is not imported")?;
    Ok(found.addresses.first().context("it has no address")?.parse()?)
}

/// A DNS name exists only while its export does, and resolves to the import's address.
#[test]
fn a_name_comes_and_goes_with_its_export() {
    in_lab(async |lab| {
        let east = site_with_dns(lab, "east", 1);
        let mut pair = ClusterPair::with(lab, 1, east, LabClusterSpec::new("west", 3)).await?;
        let dns = server(lab, 1);
        let address = own_address(&pair.east, "shop/echo").await?;
        wait_for_answer(dns, "echo.shop.svc", ResponseCode::NoError, &[&format!("5 {address}")]).await?;
        let (code, srv) = query(dns, "_http._tcp.echo.shop.svc", RecordType::SRV).await?;
        ensure!(
            code == ResponseCode::NoError && srv == ["5 0 100 80 echo.shop.svc.clusterset.local."],
            "{srv:?}"
        );
        let (_, version) = query(dns, "dns-version", RecordType::TXT).await?;
        ensure!(version == ["5 1.0.0"], "{version:?}");

        // A client whose sidecar listens on the imports' own addresses (`--listen-imports`) reaches the service by its DNS
        // name. Only root may listen on port 80, so the Service moves to another port.
        pair.west.serve("shop", "echo", 8080)?;
        let mut by_name = LocalPodSpec::client("by-name", "client", lab.address(8, 30), 15_008);
        by_name.options = vec!["--listen-imports".into()];
        pair.east.start_pod(by_name).await?;
        wait::until_true("the name leads to the service", WAIT_TIMEOUT, async || {
            let answer: sealane_demo::echo_app::Greeting =
                http::get_with_marker(SocketAddr::new(address, 8080), "by name", QUERY_TIMEOUT)
                    .await?
                    .json()?;
            Ok(answer.name == "west/echo-1")
        })
        .await?;

        wait_for_answer(dns, "cart.shop.svc", ResponseCode::NXDomain, &[]).await?;
        pair.west.serve("shop", "cart", 80)?;
        pair.west.export("shop", "cart")?;
        let came = wait::until_true("the name is there", WAIT_TIMEOUT, async || {
            Ok(query(dns, "cart.shop.svc", RecordType::A).await?.1.len() == 1)
        })
        .await?;
        pair.west.unexport("shop", "cart")?;
        let went = wait_for_answer(dns, "cart.shop.svc", ResponseCode::NXDomain, &[]).await?;
        println!("a name is there {came:?} after the export and gone {went:?} after the un-export");
        wait::until_ok("the agent's status has the DNS server", WAIT_TIMEOUT, async || {
            let status = inspect::agent(pair.east.agent_admin()).await?;
            let listen = serde_json::json!([dns.to_string()]);
            ensure!(
                status["dns"] == serde_json::json!({"listen": listen, "known": true, "imports": 1}),
                "{}",
                status["dns"]
            );
            Ok(())
        })
        .await?;
        Ok(())
    });
}

/// DNS names keep resolving while the federation servers are down and across an agent restart. An agent that has no view of
/// the federation yet never answers NXDOMAIN.
#[test]
fn names_survive_the_store_and_a_restart() {
    in_lab(async |lab| {
        let east = site_with_dns(lab, "east", 1);
        let mut pair = ClusterPair::with(lab, 1, east, LabClusterSpec::new("west", 3)).await?;
        let dns = server(lab, 1);
        let address = format!("5 {}", own_address(&pair.east, "shop/echo").await?);
        let there = async || wait_for_answer(dns, "echo.shop.svc", ResponseCode::NoError, &[&address]).await;
        there().await?;
        wait::until_true("the agent has its view on disk", WAIT_TIMEOUT, async || {
            let status = inspect::agent(pair.east.agent_admin()).await?;
            Ok(status["view"]["kept_revision"] == status["view"]["revision"])
        })
        .await?;
        pair.federation.kill_all();
        there().await?;
        pair.east.kill_agent();
        pair.east.start_agent().await?;
        there().await?;
        wait_for_answer(dns, "other.shop.svc", ResponseCode::NXDomain, &[]).await?;

        pair.east.kill_agent();
        std::fs::remove_file(pair.east.state().join("view"))?;
        let unknown = wait_for_answer(dns, "echo.shop.svc", ResponseCode::ServFail, &[]);
        tokio::select! {
            started = pair.east.start_agent() => bail!("it is ready without a view: {started:?}"),
            answered = unknown => answered?,
        };
        let other = query(dns, "other.shop.svc", RecordType::A).await?;
        ensure!(other == (ResponseCode::ServFail, vec![]), "{other:?}");
        pair.federation.start_all().await?;
        there().await?;
        Ok(())
    });
}

const HEADLESS: &str = "apiVersion: v1\nkind: Service\nmetadata:\n  name: pets\n  namespace: shop\n\
     spec:\n  type: ClusterIP\n  clusterIP: None\n  ports:\n  - name: http\n    protocol: TCP\n    port: 80\n";

fn slice(endpoints: &[(&str, Option<&str>, bool)]) -> String {
    let endpoint = |(address, hostname, ready): &(&str, Option<&str>, bool)| {
        let hostname = hostname.map(|name| format!("  hostname: {name}\n")).unwrap_or_default();
        format!("- addresses:\n  - {address}\n{hostname}  conditions:\n    ready: {ready}\n")
    };
    let endpoints: String = endpoints.iter().map(endpoint).collect();
    format!(
        "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata:\n  name: pets-1\n  namespace: shop\n  \
         labels:\n    kubernetes.io/service-name: pets\naddressType: IPv4\nports:\n- name: http\n  protocol: TCP\n  \
         port: 8080\nendpoints:\n{endpoints}"
    )
}

fn pets(site: &LabCluster, endpoints: &[(&str, Option<&str>, bool)]) -> Result<()> {
    site.apply("shop.pets.service", HEADLESS)?;
    site.apply("shop.pets.slice", &slice(endpoints))?;
    site.export("shop", "pets")
}

/// A headless name resolves only to ready endpoints that are directly reachable, because a pod address from another network,
/// such as 10.2.0.1, is a different host in the caller's network.
#[test]
fn headless_name_resolves_only_directly_reachable_endpoints() {
    in_lab(async |lab| {
        let federation = LocalFederation::create(lab, &[]).await?;
        // These endpoints belong to no pod, so allow their address range with `--allow-endpoints`.
        let agent = ["--allow-endpoints", "10.2.0.0/16"].map(str::to_owned).to_vec();
        let (east, north, west) = tokio::try_join!(
            LabCluster::enrol(&federation, lab, site_with_dns(lab, "east", 1).in_network("flat")),
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("north", 3).in_network("flat")),
            LabCluster::enrol(&federation, lab, LabClusterSpec { agent, ..LabClusterSpec::new("west", 5) }),
        )?;
        let dns = server(lab, 1);
        wait_for_answer(dns, "pets.shop.svc", ResponseCode::NXDomain, &[]).await?;
        pets(&west, &[("10.2.0.1", Some("pet-0"), true)])?;
        wait::until_true("east imports the pets of west", WAIT_TIMEOUT, async || {
            Ok(inspect::written_clusters(&east.out(), "shop", "pets")?.contains("west"))
        })
        .await?;
        wait_for_answer(dns, "pets.shop.svc", ResponseCode::NXDomain, &[]).await?;
        pets(
            &north,
            &[("10.3.0.1", Some("pet-0"), true), ("10.3.0.2", None, true), ("10.3.0.3", None, false)],
        )?;
        pets(&east, &[("10.1.0.1", Some("pet-0"), true)])?;
        wait_for_answer(
            dns,
            "pets.shop.svc",
            ResponseCode::NoError,
            &["5 10.1.0.1", "5 10.3.0.1", "5 10.3.0.2"],
        )
        .await?;
        for (name, address) in
            [("pet-0.east", "10.1.0.1"), ("pet-0.north", "10.3.0.1"), ("10-3-0-2.north", "10.3.0.2")]
        {
            let address = format!("5 {address}");
            wait_for_answer(dns, &format!("{name}.pets.shop.svc"), ResponseCode::NoError, &[&address])
                .await?;
        }
        let (_, srv) = query(dns, "_http._tcp.pets.shop.svc", RecordType::SRV).await?;
        let target = |name: &str| format!("5 0 100 8080 {name}.pets.shop.svc.clusterset.local.");
        ensure!(srv == ["10-3-0-2.north", "pet-0.east", "pet-0.north"].map(target), "{srv:?}");
        for name in ["pet-0.west", "10-2-0-1.west", "west", "10-3-0-3.north"] {
            let response = query(dns, &format!("{name}.pets.shop.svc"), RecordType::A).await?;
            ensure!(response == (ResponseCode::NXDomain, vec![]), "{name}: {response:?}");
        }
        east.unexport("shop", "pets")?;
        north.apply("shop.pets.slice", &slice(&[("10.3.0.1", Some("pet-0"), false)]))?;
        wait_for_answer(dns, "pets.shop.svc", ResponseCode::NXDomain, &[]).await?;
        Ok(())
    });
}

/// The DNS name of a headless service resolves to its endpoints whatever their ports: with a different port name, a target
/// port that the pod lacks, or no port at all.
#[test]
fn headless_name_does_not_depend_on_ports() {
    in_lab(async |lab| {
        let federation = LocalFederation::create(lab, &[]).await?;
        let (east, north, west) = tokio::try_join!(
            LabCluster::enrol(&federation, lab, site_with_dns(lab, "east", 1).in_network("flat")),
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("north", 3).in_network("flat")),
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 5).in_network("flat")),
        )?;
        let dns = server(lab, 1);
        pets(&east, &[("10.1.0.1", Some("pet-0"), true)])?;
        wait_for_answer(dns, "pet-0.east.pets.shop.svc", ResponseCode::NoError, &["5 10.1.0.1"]).await?;
        let renamed = |text: &str| text.replace("- name: http", "- name: tcp-pets");
        north.apply("shop.pets.service", &renamed(HEADLESS))?;
        north.apply("shop.pets.slice", &renamed(&slice(&[("10.3.0.1", Some("pet-0"), true)])))?;
        north.export("shop", "pets")?;
        wait_for_answer(dns, "pet-0.north.pets.shop.svc", ResponseCode::NoError, &["5 10.3.0.1"]).await?;
        // The EndpointSlice that Kubernetes writes for pods that lack the Service's named target port: it lists no ports.
        let unresolved = slice(&[("10.5.0.1", Some("pet-0"), true)])
            .replace("ports:\n- name: http\n  protocol: TCP\n  port: 8080\n", "ports: []\n");
        ensure!(unresolved.contains("ports: []"), "{unresolved}");
        west.apply("shop.pets.service", HEADLESS)?;
        west.apply("shop.pets.slice", &unresolved)?;
        west.export("shop", "pets")?;
        wait_for_answer(dns, "pet-0.west.pets.shop.svc", ResponseCode::NoError, &["5 10.5.0.1"]).await?;
        let (portless, _) = HEADLESS.split_once("  ports:").context("no ports")?;
        for site in [&east, &north, &west] {
            site.apply("shop.pets.service", portless)?;
        }
        let all = ["5 10.1.0.1", "5 10.3.0.1", "5 10.5.0.1"];
        wait_for_answer(dns, "pets.shop.svc", ResponseCode::NoError, &all).await?;
        Ok(())
    });
}

/// A terminating agent reports not ready at once but keeps answering DNS queries, because its clients learn of the
/// termination later.
#[test]
fn terminating_agent_is_unready_but_keeps_answering() {
    in_lab(async |lab| {
        let mut east = site_with_dns(lab, "east", 1);
        east.agent.extend(["--linger".to_owned(), "1h".to_owned()]);
        let pair = ClusterPair::with(lab, 1, east, LabClusterSpec::new("west", 3)).await?;
        let (admin, mut agent) = (pair.east.agent_admin(), pair.east.agent.context("no agent")?);
        agent.signal(Signal::TERM)?;
        wait::until_true("it is not ready", WAIT_TIMEOUT, async || {
            let response = http::get(admin, "/readyz").await?;
            Ok(response.status == 503 && response.body == b"the agent was asked to stop\n")
        })
        .await?;
        let (code, version) = query(server(lab, 1), "dns-version", RecordType::TXT).await?;
        ensure!(code == ResponseCode::NoError && version == ["5 1.0.0"], "{code} {version:?}");
        ensure!(agent.exit_status().is_none(), "it ended: {}", agent.log_text());
        // A second signal makes the agent exit without waiting out its shutdown delay.
        let ended = agent.terminate().await?;
        ensure!(ended.success(), "{ended}");
        Ok(())
    });
}
