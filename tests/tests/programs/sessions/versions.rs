//! Tests all eight version combinations of calling sidecar, gateway and called sidecar, with two endpoints each.

use super::fixture::{
    CallRoute, ProxyVersion, SessionFixture, TestGateway, TestGateways, eventually, without_failure,
};
use super::load::ask;
use anyhow::{Result, ensure};
use sealane_demo::harness::{LabCluster, inspect};
use serde_json::json;
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// The SNI prefixes (slots) with which a caller selects each endpoint of a service with two endpoints.
const SLOTS: [&str; 2] = ["s0-2", "s1-2"];

pub(super) async fn work_together(world: &SessionFixture, gateways: &TestGateways) -> Result<()> {
    for (site, gateways) in [(&world.north, &gateways.north), (&world.west, &gateways.west)] {
        for called in ProxyVersion::BOTH {
            for caller in ProxyVersion::BOTH {
                let route = CallRoute::of(&world.east, caller, site, called.name())?;
                reaches_all_pods(&route).await?;
                match [caller, gateways[0].version, called].map(|version| world.has_sessions(version)) {
                    [false, ..] => {}
                    [true, true, true] => keeps_slots(&route, gateways).await?,
                    [true, true, false] => {
                        check_retry_with_plain_sni(&route, &sidecars(site, &route)?).await?;
                    }
                    [true, false, _] => {
                        check_retry_with_plain_sni(&route, &gateways.each_ref().map(|gateway| gateway.admin))
                            .await?;
                    }
                }
                check_no_failures_recorded(&route).await?;
            }
        }
        for gateway in gateways {
            let ejections = inspect::metric(gateway.admin, "sealane_proxy_ejections_total", &[]).await?;
            ensure!(ejections == 0, "{} ejected {ejections} endpoints", gateway.process.name());
        }
    }
    Ok(())
}

fn sidecars(site: &LabCluster, route: &CallRoute) -> Result<Vec<SocketAddr>> {
    let names = route.pods.iter().filter_map(|pod| pod.split_once('/'));
    names.map(|(_, name)| Ok(site.pod(name)?.admin)).collect()
}

async fn reaches_all_pods(route: &CallRoute) -> Result<()> {
    let mut pods = BTreeSet::new();
    without_failure(&format!("every pod has answered {route}"), async || {
        pods.insert(ask(route).await?);
        Ok(pods.iter().eq(&route.pods))
    })
    .await?;
    Ok(())
}

async fn keeps_slots(route: &CallRoute, gateways: &[TestGateway; 2]) -> Result<()> {
    for gateway in gateways {
        without_failure(&format!("{route} keeps a session for each slot"), async || {
            ask(route).await?;
            let sessions = route.sessions(gateway.address).await?;
            Ok(SLOTS.iter().all(|slot| sessions.iter().any(|session| session["slot"] == *slot)))
        })
        .await?;
    }
    Ok(())
}

/// Checks that one of these proxies rejected an SNI with a slot prefix (an endpoint selector), and that the calls still
/// succeeded with the plain SNI.
async fn check_retry_with_plain_sni(route: &CallRoute, released: &[SocketAddr]) -> Result<()> {
    let plain = format!("p80.{}.shop.svc.clusterset.local", route.service.trim_start_matches("shop/"));
    let numbered = SLOTS.map(|slot| Some(format!("{slot}.{plain}")));
    eventually(&format!("a released proxy has refused a slot of {route}"), async || {
        let mut recorded = Vec::new();
        for admin in released {
            recorded.extend(inspect::connections(*admin).await?);
        }
        ensure!(recorded.iter().any(|c| c.result == "refused" && numbered.contains(&c.sni)), "{recorded:?}");
        Ok(())
    })
    .await?;
    let recorded = inspect::connections(route.admin).await?;
    let calls = recorded.into_iter().filter(|call| call.service.as_ref() == Some(&route.service));
    let names: BTreeSet<_> = calls.filter_map(|call| call.sni).collect();
    ensure!(names == [plain].into(), "{route} was answered by the names {names:?}");
    Ok(())
}

async fn check_no_failures_recorded(route: &CallRoute) -> Result<()> {
    let candidates = route.candidates().await?;
    let standings: Vec<_> = candidates.iter().map(|c| json!([c["state"], c["failures"]])).collect();
    ensure!(standings == [json!(["healthy", 0]), json!(["healthy", 0])], "{route}: {standings:?}");
    for (name, labels) in [
        ("sealane_proxy_ejections_total", &[][..]),
        ("sealane_proxy_connections_total", &[("verdict", "failed")]),
        ("sealane_proxy_connections_total", &[("verdict", "refused")]),
        ("sealane_proxy_service_connections_failed_total", &[]),
        ("sealane_proxy_service_failures_total", &[]),
    ] {
        let count = inspect::metric(route.admin, name, labels).await?;
        ensure!(count == 0, "after calls from {route}, {name} {labels:?} is {count}");
    }
    Ok(())
}
