//! One Envoy with a listener and a cluster for each caller of each service. Each cluster has its own outlier detection and retry budget.

use crate::datapath::envoy::command;
use crate::datapath::envoy::config::{EnvoyProtocol, address, chain, listener, with_protocol};
use crate::datapath::peer;
use anyhow::{Context, Result};
use sealane_demo::harness::{ChildProcess, LocalLab};
use sealane_lab::faults::application::FaultyServer;
use sealane_lab::faults::client::Protocol;
use sealane_lab::fixtures::gray_failures::{RETRIED_STATUS, RETRIES};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A service as one caller sees it.
#[derive(Debug)]
pub(super) struct Upstream {
    pub(super) name: String,
    pub(super) protocol: EnvoyProtocol,
    /// The endpoints of each priority.
    pub(super) priorities: Vec<Vec<SocketAddr>>,
    pub(super) route_timeout: Option<Duration>,
    pub(super) has_retries: bool,
    /// Whether endpoints are added later. Envoy then watches them in a file (EDS), and gives new ones a slow start.
    pub(super) has_new_endpoints: bool,
}

impl Upstream {
    pub(super) fn new(name: String, protocol: Protocol, priorities: &[&[FaultyServer]]) -> Self {
        let protocol = match protocol {
            Protocol::Http1 => EnvoyProtocol::Http1,
            Protocol::Grpc => EnvoyProtocol::Grpc,
            Protocol::Tcp => EnvoyProtocol::Tcp,
        };
        let priorities =
            priorities.iter().map(|servers| servers.iter().map(|server| server.address).collect()).collect();
        Upstream {
            name,
            protocol,
            priorities,
            route_timeout: None,
            has_retries: false,
            has_new_endpoints: false,
        }
    }

    /// Replaces the file that Envoy watches with [`Self::has_new_endpoints`].
    pub(super) fn write_endpoints(&self, lab: &LocalLab) -> Result<()> {
        let mut assignment = self.load_assignment();
        assignment["@type"] = json!("type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment");
        write_json(&self.endpoints_file(lab), &json!({ "resources": [assignment] }))
    }

    fn endpoints_file(&self, lab: &LocalLab) -> PathBuf {
        lab.path().join(format!("envoy-{}.json", self.name))
    }

    fn listener(&self, at: SocketAddr) -> Value {
        let mut chain = chain(&self.name, json!({}), self.protocol);
        let route = "/filters/0/typed_config/route_config/virtual_hosts/0/routes/0/route";
        if let Some(route) = chain.pointer_mut(route) {
            if let Some(timeout) = self.route_timeout {
                route["timeout"] = json!(format!("{}s", timeout.as_secs_f64()));
            }
            if self.has_retries {
                route["retry_policy"] = json!({
                    "retry_on": "retriable-status-codes",
                    "retriable_status_codes": [RETRIED_STATUS],
                    "num_retries": RETRIES,
                });
            }
        }
        listener(&self.name, at, vec![chain])
    }

    fn load_assignment(&self) -> Value {
        let priorities = self.priorities.iter().enumerate().map(|(priority, addresses)| {
            let endpoints = addresses.iter().map(|&at| json!({ "endpoint": { "address": address(at) } }));
            json!({ "priority": priority, "lb_endpoints": endpoints.collect::<Vec<_>>() })
        });
        json!({ "cluster_name": self.name, "endpoints": priorities.collect::<Vec<_>>() })
    }

    fn cluster(&self, lab: &LocalLab) -> Value {
        let mut cluster = json!({
            "name": self.name,
            "type": if self.has_new_endpoints { "EDS" } else { "STATIC" },
            // Unlike the default round robin, it sends fewer requests to a pod that hangs.
            "lb_policy": "LEAST_REQUEST",
            // The default of 10 % would never eject a whole priority.
            "outlier_detection": { "max_ejection_percent": 100 },
            // In panic mode, ejected pods would get requests again.
            "common_lb_config": { "healthy_panic_threshold": { "value": 0 } },
        });
        if self.has_new_endpoints {
            let source = json!({ "path_config_source": { "path": self.endpoints_file(lab) } });
            cluster["eds_cluster_config"] = json!({ "eds_config": source });
            cluster["least_request_lb_config"] =
                json!({ "slow_start_config": { "slow_start_window": "10s" } });
        } else {
            cluster["load_assignment"] = self.load_assignment();
        }
        if self.has_retries {
            cluster["circuit_breakers"] = json!({ "thresholds": [{ "retry_budget": {} }] });
        }
        with_protocol(cluster, self.protocol)
    }
}

/// Starts Envoy. Returns it with the listen address of each upstream.
pub(super) async fn start(lab: &LocalLab, upstreams: &[Upstream]) -> Result<(ChildProcess, Vec<SocketAddr>)> {
    let binary = sealane_tests::third_party::envoy::fetch().await?;
    let addresses: Vec<_> = (18_001..).take(upstreams.len()).map(|port| lab.socket(11, 1, port)).collect();
    let listeners: Vec<_> =
        upstreams.iter().zip(&addresses).map(|(upstream, &at)| upstream.listener(at)).collect();
    let clusters: Vec<_> = upstreams.iter().map(|upstream| upstream.cluster(lab)).collect();
    for upstream in upstreams.iter().filter(|upstream| upstream.has_new_endpoints) {
        upstream.write_endpoints(lab)?;
    }
    let config = json!({
        "node": { "id": "bench", "cluster": "bench" },
        "static_resources": { "listeners": listeners, "clusters": clusters },
    });
    let file = lab.path().join("envoy.json");
    write_json(&file, &config)?;
    Ok((peer::start_process(lab, "envoy", command(&binary, &file, 1))?, addresses))
}

pub(super) fn print_log_after_failure<T>(envoy: &ChildProcess, rows: &[Result<T>]) {
    if rows.iter().any(Result::is_err) {
        eprintln!("a row failed for Envoy, whose log is:\n{}", envoy.log_text());
    }
}

/// Envoy notices only a file that is renamed into place.
fn write_json(file: &Path, value: &Value) -> Result<()> {
    let draft = file.with_extension("draft");
    std::fs::write(&draft, value.to_string())
        .and_then(|()| std::fs::rename(&draft, file))
        .with_context(|| format!("cannot write {}", file.display()))
}
