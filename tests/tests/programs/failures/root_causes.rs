//! Failures whose consequences look like another fault. `status` must name the cause, and never the wrong part.

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use sealane_api::Severity;
use sealane_demo::harness::traffic::TrafficGenerator;
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, http, inspect, wait,
};
use sealane_diagnostics::problem::Code;
use sealane_lab::directory::copy_directory;
use sealane_tests::{WAIT_TIMEOUT, in_lab};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::time::sleep;

/// `east` calls `shop/cart` in `west` steadily.
struct Calls {
    federation: LocalFederation,
    east: LabCluster,
    west: LabCluster,
    _traffic: TrafficGenerator,
}

impl Calls {
    async fn start(lab: &LocalLab) -> Result<Self> {
        let federation = LocalFederation::of(lab, 1).await?;
        let (mut east, mut west) = tokio::try_join!(
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 1)),
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 3)),
        )?;
        west.serve("shop", "cart", 80)?;
        let server = LocalPodSpec::server("cart-1", "cart", lab.address(3, 101), 8080, 15_008).of("cart");
        let client =
            LocalPodSpec::client("web", "web", lab.address(1, 101), 15_008).calling("cart", 80, 18_001);
        tokio::try_join!(west.start_pod(server), east.start_pod(client))?;
        west.export_without_sessions("shop", "cart")?;
        let address = east.pod("web")?.calls("shop/cart:80")?;
        wait::until_true("cart responds", WAIT_TIMEOUT, async || {
            Ok(http::get(address, "/").await?.status == 200)
        })
        .await?;
        Ok(Calls { federation, east, west, _traffic: TrafficGenerator::start(address) })
    }
}

/// Waits until `status` has this error, and no other about the clusters. Returns all that it printed meanwhile.
async fn wait_for_only(federation: &LocalFederation, code: Code, cause: &str) -> Result<String> {
    let mut printed = String::new();
    wait::until_true(&format!("{code} is the only problem"), WAIT_TIMEOUT, async || {
        sleep(Duration::from_millis(500)).await;
        let mut problems = federation.client()?.problems().await?.context("no problems")?.problems;
        problems.retain(|problem| problem.subject.kind != "server" && problem.severity == Severity::Error);
        printed.push_str(&format!("{problems:?}\n"));
        ensure!(
            matches!(&problems[..], [one] if one.code == code.as_str() && one.message.contains(cause)),
            "{problems:?}"
        );
        Ok(true)
    })
    .await?;
    Ok(printed)
}

#[test]
fn a_frozen_sidecar_is_named_and_the_gateway_is_never_blamed() {
    in_lab(async |lab| {
        let calls = Calls::start(lab).await?;
        wait::until_true("east probes west", WAIT_TIMEOUT, async || {
            Ok(!calls.federation.client()?.cluster("east").await?.cluster.lanes.is_empty())
        })
        .await?;
        calls.west.pod("cart-1")?.sidecar.as_ref().context("no sidecar")?.signal(Signal::STOP)?;
        let cause = "the sidecar of shop/cart-1 in west is not responding";
        let printed = wait_for_only(&calls.federation, Code::SidecarUnreachable, cause).await?;
        ensure!(!printed.contains(Code::GatewayUnreachable.as_str()), "{printed}");
        Ok(())
    });
}

#[test]
fn a_frozen_sidecar_of_a_caller_is_an_error() {
    in_lab(async |lab| {
        let calls = Calls::start(lab).await?;
        calls.east.pod("web")?.sidecar.as_ref().context("no sidecar")?.signal(Signal::STOP)?;
        wait_for_only(&calls.federation, Code::SidecarUnreachable, "shop/web in east is not responding")
            .await
            .map(drop)
    });
}

#[test]
fn a_gateway_without_file_descriptors_gives_its_own_reason() {
    in_lab(async |lab| {
        let calls = Calls::start(lab).await?;
        let pid = Pid::from_raw(calls.west.gateway.as_ref().context("no gateway")?.id().try_into()?);
        prlimit(
            Some(pid.context("no process")?),
            Resource::Nofile,
            Rlimit { current: Some(3), maximum: Some(3) },
        )?;
        wait_for_only(&calls.federation, Code::ProxyAtLimit, "open files").await.map(drop)
    });
}

#[test]
fn a_sidecar_on_another_port_than_its_annotation_is_named() {
    in_lab(async |lab| {
        let calls = Calls::start(lab).await?;
        let manifest = std::fs::read_to_string(calls.west.root().join("manifests/shop.cart-1.pod.yaml"))?;
        calls.west.apply("shop.cart-1.pod", &manifest.replace("15008", "15009"))?;
        wait_for_only(&calls.federation, Code::SidecarUnreachable, "listens on port 15008").await.map(drop)
    });
}

#[test]
fn a_changed_port_and_a_removed_export_are_named_by_status_and_explain() {
    in_lab(async |lab| {
        let calls = Calls::start(lab).await?;
        calls.west.serve("shop", "cart", 8000)?;
        wait_for_only(&calls.federation, Code::CallsFail, "the exported ports are 8000").await?;
        wait::until_ok("the failure is explained", WAIT_TIMEOUT, async || {
            let causes = calls.federation.client()?.explain("shop/cart", "east").await?.causes;
            ensure!(causes.iter().any(|cause| cause.message.contains("8000")), "{causes:?}");
            Ok(())
        })
        .await?;
        calls.west.remove("shop.cart.export")?;
        wait_for_only(&calls.federation, Code::CallsFail, "no cluster exports it").await.map(drop)
    });
}

#[test]
fn a_gateway_names_the_source_that_it_denies() {
    in_lab(async |lab| {
        let mut calls = Calls::start(lab).await?;
        for (option, cause) in [
            ("--allow-from=192.0.2.0/24", "not in its --allow-from"),
            ("--proxy-protocol-from=127.0.0.0/8", "no valid PROXY protocol header"),
        ] {
            calls.west.gateway.take().context("no gateway")?.kill();
            calls.west.run_gateway(&[option.into()]).await?;
            wait_for_only(&calls.federation, Code::GatewayUnreachable, cause).await?;
        }
        Ok(())
    });
}

#[test]
fn an_application_that_closes_without_a_response_is_named_by_its_pod() {
    in_lab(async |lab| {
        let mut calls = Calls::start(lab).await?;
        calls.west.pods.get_mut("cart-1").and_then(|pod| pod.app.take()).context("no application")?.kill();
        let listener = TcpListener::bind((lab.address(3, 101), 8080)).await?;
        let closing = async {
            loop {
                drop(listener.accept().await?.0.read(&mut [0; 4096]).await);
            }
        };
        let named = wait::until_true("the pod has an error rate", WAIT_TIMEOUT, async || {
            let problems = calls.federation.client()?.problems().await?.context("no problems")?.problems;
            ensure!(
                problems.iter().any(|one| one.message.contains("closed connection: shop/cart-1")),
                "{problems:?}"
            );
            Ok(true)
        });
        tokio::select! {
            failed = closing => failed,
            named = named => named.map(drop),
        }
    });
}

#[test]
fn a_gateway_that_keeps_restarting_is_named() {
    in_lab(async |lab| {
        let Calls { federation, mut west, east: _east, _traffic } = Calls::start(lab).await?;
        let agent = west.agent_admin();
        let wait_for_gateways = async |count: usize| {
            wait::until_true(&format!("the agent has {count} gateways"), WAIT_TIMEOUT, async || {
                let status = inspect::agent(agent).await?;
                let proxies = status["proxies"].as_array().context("no proxies")?;
                Ok(proxies.iter().filter(|proxy| proxy["role"] == "gateway").count() == count)
            })
            .await
        };
        for _ in 0..3 {
            west.gateway.take().context("no gateway")?.kill();
            wait_for_gateways(0).await?;
            // The agent counts only an absence of at least a second.
            sleep(Duration::from_secs(2)).await;
            west.resume_gateway().await?;
            wait_for_gateways(1).await?;
            sleep(Duration::from_secs(1)).await;
        }
        wait_for_only(&federation, Code::ProxyRestarting, "keeps restarting").await.map(drop)
    });
}

#[test]
fn a_second_agent_on_a_copied_directory_is_an_error() {
    in_lab(async |lab| {
        let federation = LocalFederation::of(lab, 1).await?;
        let west =
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 3).without_gateway()).await?;
        let mut copy = LabCluster::stopped(lab, LabClusterSpec::new("copy", 5).without_gateway());
        copy_directory(west.root(), copy.root())?;
        // The second agent gets no session, so it may never be ready.
        let second = async {
            drop(copy.start_agent().await);
            std::future::pending::<Result<String>>().await
        };
        tokio::select! {
            result = second => result.map(drop),
            result = wait_for_only(&federation, Code::AgentDuplicate, "two agents run") => result.map(drop),
        }
    });
}
