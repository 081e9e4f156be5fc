//! Computes chart values from a cluster plan.

use super::super::layout::{Plan, Topology};
use serde_json::{Value, json};

/// The first server's gRPC and status NodePorts. Each further server's ports are ten higher than the previous server's.
const GRPC_NODE_PORT: u16 = 30_443;
const STATUS_NODE_PORT: u16 = 30_444;
/// The NodePort of a cluster's gateways.
const GATEWAY_NODE_PORT: u16 = 31_443;

/// The federation chart's values, with addresses that other clusters can dial.
pub(super) fn federation(plan: &Plan, servers: u8) -> Value {
    let node = plan.first().address();
    let servers: Vec<u16> = (0..servers.into()).collect();
    let addresses = servers.iter().map(|n| {
        json!({"grpc": format!("{node}:{}", GRPC_NODE_PORT + 10 * n), "status": format!("{node}:{}", STATUS_NODE_PORT + 10 * n)})
    });
    let ports =
        servers.iter().map(|n| json!({"grpc": GRPC_NODE_PORT + 10 * n, "status": STATUS_NODE_PORT + 10 * n}));
    json!({
        "servers": {
            "replicas": servers.len(),
            "addresses": addresses.collect::<Vec<_>>(),
            "listenAddress": listen(plan),
        },
        "external": {"enabled": true, "type": "NodePort", "nodePorts": ports.collect::<Vec<_>>()},
    })
}

/// The cluster chart's values, for the agent and any gateways.
pub(super) fn cluster(plan: &Plan, has_gateways: bool) -> Value {
    let listen = listen(plan);
    let mut values = json!({"cluster": {}, "agent": {"listenAddress": listen}});
    if plan.topology == Topology::Flat {
        values["cluster"]["network"] = json!("flat");
    }
    if has_gateways {
        values["cluster"]["gatewayAddresses"] =
            json!([format!("{}:{GATEWAY_NODE_PORT}", plan.first().address())]);
        values["gateway"] = json!({
            "enabled": true,
            "listenAddress": listen,
            "service": {"type": "NodePort", "nodePort": GATEWAY_NODE_PORT},
        });
    }
    values
}

/// The listen address. Pods behind a dual-stack Service must listen on both IP families.
fn listen(plan: &Plan) -> &'static str {
    if plan.dual_stack { "[::]" } else { "0.0.0.0" }
}

#[cfg(test)]
mod tests {
    use super::super::super::layout::plan;
    use super::*;

    #[test]
    fn every_server_has_ports_of_its_own_at_the_node() {
        let plans = plan(2, Topology::Flat, &["east".to_owned()]).unwrap();
        assert_eq!(
            federation(&plans[1], 3),
            json!({
                "servers": {
                    "replicas": 3,
                    "addresses": [
                        {"grpc": "10.87.0.12:30443", "status": "10.87.0.12:30444"},
                        {"grpc": "10.87.0.12:30453", "status": "10.87.0.12:30454"},
                        {"grpc": "10.87.0.12:30463", "status": "10.87.0.12:30464"},
                    ],
                    "listenAddress": "0.0.0.0",
                },
                "external": {
                    "enabled": true,
                    "type": "NodePort",
                    "nodePorts": [
                        {"grpc": 30443, "status": 30444},
                        {"grpc": 30453, "status": 30454},
                        {"grpc": 30463, "status": 30464},
                    ],
                },
            })
        );
        assert_eq!(
            cluster(&plans[0], false),
            json!({"cluster": {"network": "flat"}, "agent": {"listenAddress": "[::]"}})
        );
    }

    #[test]
    fn clusters_of_different_networks_have_gateways_at_their_nodes() {
        let plans = plan(2, Topology::Networks, &[]).unwrap();
        let service = json!({"type": "NodePort", "nodePort": 31443});
        assert_eq!(
            cluster(&plans[1], true),
            json!({
                "cluster": {"gatewayAddresses": ["10.87.0.12:31443"]},
                "agent": {"listenAddress": "0.0.0.0"},
                "gateway": {"enabled": true, "listenAddress": "0.0.0.0", "service": service},
            })
        );
    }
}
