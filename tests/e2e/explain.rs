//! `sealane explain` agrees with the proxies' configuration.

mod decision;
mod generated;

use anyhow::{Context, Result, ensure};
use sealane_api::{CandidatePath, DecisionOutcome, Explanation};
use sealane_client::rest::StatusClient;
use sealane_demo::console::DemoConsole;
use sealane_demo::harness::{LabCluster, LocalPod, inspect, wait};
use sealane_demo::steps::enrollment;
use sealane_demo::topology::DemoEnvironment;
use sealane_lab::{WAIT_TIMEOUT, in_lab};
use std::collections::BTreeSet;

/// A routing candidate, in a form in which the output of `sealane explain` and a proxy's configuration can be compared.
type CandidateKey = (String, String, String, Option<String>, String);

fn explained(explanation: &Explanation) -> BTreeSet<CandidateKey> {
    let chosen = explanation.decisions.iter().filter(|d| d.outcome == DecisionOutcome::Chosen);
    let endpoints = chosen.filter_map(|d| {
        let c = d.candidate.as_ref()?;
        let tier = format!("{:?}", c.tier).to_lowercase();
        Some(match c.path {
            CandidatePath::Gateway => (c.cluster.clone(), tier, "gateway".into(), None, c.address.clone()),
            CandidatePath::Direct => {
                let address = format!("{}:{}", c.address, c.inbound_port.unwrap_or_default());
                (c.cluster.clone(), tier, "direct".into(), c.endpoint.clone(), address)
            }
        })
    });
    endpoints.collect()
}

fn configured(config: &inspect::InspectedConfig, service: &str) -> BTreeSet<CandidateKey> {
    let endpoint = |c: &inspect::InspectedCandidate| {
        let address = c.address.clone().unwrap_or_default();
        (c.cluster.clone(), c.tier.clone(), c.path.clone(), c.endpoint.clone(), address)
    };
    config.candidates(service).map(endpoint).collect()
}

/// Checks for every cluster, service and proxy that the candidates chosen by `explain` match the proxy's, at the same
/// revision. Returns the number of pairs that have candidates.
async fn agree(world: &DemoEnvironment) -> Result<usize> {
    let mut compared = 0;
    let client = world.federation.client()?;
    for site in [&world.east, &world.west, &world.edge] {
        for service in ["shop/echo", "shop/cart", "shop/stock"] {
            for pod in site.pods.values() {
                compared += usize::from(same(&client, site, pod, service).await? > 0);
            }
        }
    }
    Ok(compared)
}

async fn same(client: &StatusClient, site: &LabCluster, pod: &LocalPod, service: &str) -> Result<usize> {
    let what = format!("explain and the proxy of {}'s {} agree on {service}", site.name(), pod.spec.name);
    let (endpoints, _) = wait::until(&what, WAIT_TIMEOUT, async || {
        let explanation = client.explain(service, site.name()).await?;
        let config = inspect::config(pod.admin).await?;
        let (ours, theirs) = (&config.revision, &explanation.freshness.revision);
        ensure!(ours == theirs, "the proxy is at revision {ours}, the store at {theirs}");
        let (predicted, done) = (explained(&explanation), configured(&config, service));
        ensure!(predicted == done, "at {ours}: explain says {predicted:?}\nthe proxy has {done:?}");
        Ok(Some(predicted.len()))
    })
    .await?;
    Ok(endpoints)
}

#[test]
fn explain_says_what_every_proxy_does() {
    in_lab(async |lab| {
        let console = &mut DemoConsole::silent();
        let world = &mut enrollment::enrol(lab, console).await?;
        ensure!(agree(world).await? == 0, "something is chosen though nothing is exported");
        world.west.export("shop", "echo")?;
        world.west.export("shop", "cart")?;
        world.east.export("shop", "cart")?;
        world.edge.export("shop", "stock")?;
        wait::until_true("all of it is called", WAIT_TIMEOUT, async || {
            for service in ["echo", "cart", "stock"] {
                DemoEnvironment::call(&world.east, service).await?;
                DemoEnvironment::call(&world.edge, service).await?;
            }
            Ok(true)
        })
        .await?;
        let pods = world.east.pods.len() + world.west.pods.len() + world.edge.pods.len();
        let compared = agree(world).await?;
        ensure!(compared == 3 * pods, "{compared} of three services in {pods} proxies have candidates");
        world.east.unexport("shop", "cart")?;
        wait::until_true("the un-export arrives", WAIT_TIMEOUT, async || {
            let config = inspect::config(world.edge.pod("client")?.admin).await?;
            Ok(!config.clusters("shop/cart").contains("east"))
        })
        .await?;
        agree(world).await?;
        every_rejection_has_its_reason(world).await
    });
}

async fn every_rejection_has_its_reason(world: &DemoEnvironment) -> Result<()> {
    let explanation = world.federation.client()?.explain("shop/echo", "east").await?;
    let behind = explanation.decisions.iter().find(|d| d.outcome == DecisionOutcome::BehindGateway);
    let behind = behind.context("west's endpoint is not in the explanation")?;
    ensure!(behind.cluster == "west" && behind.endpoint.is_some(), "{behind:?}");
    ensure!(explanation.decisions.iter().all(|d| !d.reason.is_empty()), "{explanation:?}");
    Ok(())
}
