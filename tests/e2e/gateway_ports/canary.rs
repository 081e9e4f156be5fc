//! Tests a route that travels to a caller without a sidecar. The fake agent compiles the view that `east`'s real agent
//! received, as an agent on Kubernetes would.

use super::*;
use anyhow::Context;
use sealane_agent_identity::state_dir::StateDir;
use sealane_agent_model::catalog::LocalCluster;
use sealane_agent_model::gateway_ports::GatewayPortKey;
use sealane_agent_model::index::ClusterIndex;
use sealane_agent_model::proxy_config::{
    ProxyConfigChanges, ProxyConfigInputs, ProxyConfigRole, SharedProxyConfig,
};
use sealane_agent_model::sent_routes::SentRoutes;
use sealane_agent_model::view;
use sealane_demo::harness::canary::{self, ShareMeter};
use sealane_lab::fixtures::canary::export_versions;
use sealane_proto::hello;
use std::sync::Arc;

/// The imports for a gateway of `east` that has a gateway port only for `shop/cart`.
fn imports(east: &LabCluster) -> Result<Vec<wire::ProxyItem>> {
    let state = StateDir::at(&east.state());
    let membership = state.membership()?.context("east has not joined")?;
    let cached_view = view::load(&state.view(), membership.federation)?.context("east has no view")?;
    let Some(Kind::Peer(own_peer)) = peer(east, true)?.kind else { anyhow::bail!("not a peer") };
    let own = LocalCluster {
        cluster: membership.cluster,
        trust_domain: membership.trust_domain,
        network: "east".parse()?,
        locality: Locality::default(),
        gateways: Vec::new(),
        allowed: Vec::new(),
        allowed_external: Vec::new(),
        on_kubernetes: true,
        traffic: Default::default(),
        selector: Default::default(),
        bundle: Wire::from_wire(own_peer.bundle.context("no bundle")?)?,
    };
    let (catalog, verdicts, empty) = (Arc::default(), Arc::default(), SharedProxyConfig::default());
    let inputs = ProxyConfigInputs {
        own: &own,
        cached_view: &cached_view,
        catalog: &catalog,
        verdicts: &verdicts,
        foreign: &Arc::default(),
    };
    let config = empty.next(&inputs, &ProxyConfigChanges::since(&empty, &inputs), |_| Default::default());
    let mut config = config.context("the view is empty")?;
    let key = GatewayPortKey { service: "shop/cart".parse()?, endpoint: None, port: 80 };
    config.update_gateway_ports(&own, &Arc::new([(key, GATEWAY_PORT)].into()));
    let mut hello = hello::hello(None);
    hello.features.extend([hello::FEATURE_GATEWAY_PORTS, hello::FEATURE_ROUTES].map(str::to_owned));
    let mut sent = SentRoutes::new(ProxyConfigRole::Gateway, None, &hello);
    let (mut items, _) = sent.next_delta(&ClusterIndex::default(), &own, &Arc::new(config));
    items.retain(|item| matches!(item.kind, Some(Kind::Outbound(_))));
    Ok(items)
}

/// Applies the route in `west`, and returns the gateway's configuration once `east` has received it.
async fn set_weight(pair: &ClusterPair, percent: u32) -> Result<wire::ProxyDelta> {
    pair.west.apply("route", &canary::route("cart", ["cart-v1", "cart-v2"], percent, true))?;
    let has_weight = |item: &wire::ProxyItem| {
        let Some(Kind::Outbound(wire::Outbound { routing: Some(routing), .. })) = &item.kind else {
            return false;
        };
        let table: serde_json::Value = serde_json::from_slice(&routing.table).unwrap_or_default();
        table["ports"]["80"]["rules"][0]["backends"][1]["weight"] == percent
    };
    let (mut upserts, _) = wait::until("east has the route", WAIT_TIMEOUT, async || {
        Ok(Some(imports(&pair.east)?).filter(|items| items.iter().any(has_weight)))
    })
    .await?;
    upserts.extend([peer(&pair.east, true)?, peer(&pair.west, false)?]);
    Ok(wire::ProxyDelta {
        version: u64::from(percent) + 1,
        revision: Some(types::Revision { generation: 1, index: u64::from(percent) + 1 }),
        full: true,
        upserts,
        origins: Some(origins(Ipv4Addr::LOCALHOST, Ipv4Addr::new(127, 0, 0, 2))),
        ..Default::default()
    })
}

#[test]
fn a_canary_travels_to_a_caller_without_a_sidecar() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        export_versions(lab, &mut pair.west).await?;
        let deltas = watch::Sender::new(set_weight(&pair, 0).await?);
        let (at, authority) = (lab.socket(GATEWAY_NETWORK, 2, 15_000), forge::authority(&pair.east)?);
        let _agent = agent::serve(at, "east", authority, deltas.subscribe()).await?;
        let [inbound, admin, gateway_port] =
            [15_443, 15_100, GATEWAY_PORT].map(|port| lab.socket(GATEWAY_NETWORK, 1, port));
        let _gateway = gateway(lab, &pair.east, inbound, admin).await?;
        let responds = async || Ok(http::get(gateway_port, "/").await?.status == 200);
        wait::until_true("shop/cart responds", WAIT_TIMEOUT, responds).await?;
        let mut meter = ShareMeter::open(gateway_port).await?;
        meter.wait_for_share("west/cart-v2", 0).await?;
        for percent in [10, 50, 100] {
            let delta = set_weight(&pair, percent).await?;
            // The new weight arrives while requests are in flight.
            let update = async { drop(deltas.send_replace(delta)) };
            tokio::join!(meter.wait_for_share("west/cart-v2", percent), update).0?;
        }
        Ok(())
    });
}
