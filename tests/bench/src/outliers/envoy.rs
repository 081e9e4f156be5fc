//! One Envoy with a listener and a cluster for each row. Each cluster has two priorities and outlier detection.

use super::CaseService;
use crate::datapath::envoy::command;
use crate::datapath::envoy::config::{EnvoyProtocol, address, chain, listener, with_protocol};
use crate::datapath::peer;
use anyhow::{Context, Result};
use sealane_demo::harness::{ChildProcess, LocalLab};
use sealane_lab::faults::application::FaultyServer;
use sealane_lab::faults::client::Protocol;
use serde_json::{Value, json};
use std::net::SocketAddr;

/// Starts Envoy. Returns it with the listen address of each service.
pub(super) async fn start(
    lab: &LocalLab,
    services: &[CaseService],
) -> Result<(ChildProcess, Vec<SocketAddr>)> {
    let binary = sealane_tests::third_party::envoy::fetch().await?;
    let addresses: Vec<_> = (18_001..).take(services.len()).map(|port| lab.socket(11, 1, port)).collect();
    let listeners: Vec<_> =
        services.iter().zip(&addresses).map(|(service, &at)| http_listener(service, at)).collect();
    let clusters: Vec<_> = services.iter().map(cluster).collect();
    let config = json!({ "static_resources": { "listeners": listeners, "clusters": clusters } });
    let file = lab.path().join("envoy.json");
    std::fs::write(&file, config.to_string()).with_context(|| format!("cannot write {}", file.display()))?;
    Ok((peer::start_process(lab, "envoy", command(&binary, &file))?, addresses))
}

fn protocol(service: &CaseService) -> EnvoyProtocol {
    match service.case.kind.protocol() {
        Protocol::Http1 => EnvoyProtocol::Http1,
        Protocol::Grpc => EnvoyProtocol::Grpc,
    }
}

fn http_listener(service: &CaseService, at: SocketAddr) -> Value {
    let mut chain = chain(&service.name, json!({}), protocol(service));
    if let Some(timeout) = service.case.kind.route_timeout() {
        let host = &mut chain["filters"][0]["typed_config"]["route_config"]["virtual_hosts"][0];
        host["routes"][0]["route"]["timeout"] = json!(format!("{}s", timeout.as_secs_f64()));
    }
    listener(&service.name, at, vec![chain])
}

fn cluster(service: &CaseService) -> Value {
    let priority = |priority: u8, servers: &[FaultyServer]| {
        let endpoints =
            servers.iter().map(|server| json!({ "endpoint": { "address": address(server.address) } }));
        json!({ "priority": priority, "lb_endpoints": endpoints.collect::<Vec<_>>() })
    };
    let cluster = json!({
        "name": service.name,
        "type": "STATIC",
        // Unlike the default round robin, it sends fewer requests to a pod that hangs.
        "lb_policy": "LEAST_REQUEST",
        // The default of 10 % would never eject a whole priority.
        "outlier_detection": { "max_ejection_percent": 100 },
        // In panic mode, ejected pods would get requests again.
        "common_lb_config": { "healthy_panic_threshold": { "value": 0 } },
        "load_assignment": {
            "cluster_name": service.name,
            "endpoints": [priority(0, &service.primary), priority(1, &service.standby)],
        },
    });
    with_protocol(cluster, protocol(service))
}
