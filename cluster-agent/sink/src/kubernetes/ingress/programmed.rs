//! Derives a Gateway's addresses and its condition `Programmed` from its Service and its Deployment. Pure.

use super::objects::LOAD_BALANCER;
use sealane_agent_ingress::output::Infrastructure;
use sealane_route::compile::RouteCondition;
use serde_json::{Value, json};
use std::net::IpAddr;

/// The most addresses that a Gateway's status may have.
const MAX_ADDRESSES: usize = 16;

/// What a Gateway's objects add to its status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct WorkloadStatus {
    /// `status.addresses`. `None` keeps the stored ones, so that an error does not remove DNS records.
    pub(super) addresses: Option<Vec<Value>>,
    /// `Programmed=False`, if the Gateway cannot serve as it was declared.
    pub(super) problem: Option<RouteCondition>,
}

impl WorkloadStatus {
    pub(super) fn failed(message: String) -> Self {
        WorkloadStatus { addresses: None, problem: Some(not_programmed("NoResources", message)) }
    }

    pub(super) fn of(infrastructure: &Infrastructure, deployment: &Value, service: &Value) -> Self {
        let assigned = assigned_addresses(service);
        let entry = |address: &&str| {
            let kind = if address.parse::<IpAddr>().is_ok() { "IPAddress" } else { "Hostname" };
            json!({"type": kind, "value": address})
        };
        WorkloadStatus {
            addresses: Some(assigned.iter().take(MAX_ADDRESSES).map(entry).collect()),
            problem: address_problem(infrastructure, &assigned)
                .or_else(|| pod_problem(&infrastructure.name, deployment)),
        }
    }
}

fn not_programmed(reason: &'static str, message: String) -> RouteCondition {
    RouteCondition { kind: "Programmed", is_true: false, reason, message }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn assigned_addresses(service: &Value) -> Vec<&str> {
    if service["spec"]["type"] != LOAD_BALANCER {
        return items(&service["spec"]["clusterIPs"]).filter_map(Value::as_str).collect();
    }
    let entries = items(&service["status"]["loadBalancer"]["ingress"]);
    entries.filter_map(|entry| entry["ip"].as_str().or(entry["hostname"].as_str())).collect()
}

fn address_problem(infrastructure: &Infrastructure, assigned: &[&str]) -> Option<RouteCondition> {
    let Infrastructure { name, addresses: requested, .. } = infrastructure;
    if assigned.is_empty() && requested.len() <= 1 {
        let message = format!(
            "The Service {name} has no address from a load balancer yet: see its Events. In a cluster without load \
             balancers, set the parameter service.type to NodePort or ClusterIP"
        );
        return Some(not_programmed("AddressNotAssigned", message));
    }
    let missing =
        requested.iter().find(|wanted| !assigned.iter().any(|text| text.parse() == Ok(**wanted)))?;
    let message = format!(
        "The Service {name} did not get the address {missing}. Only a Service of the type LoadBalancer can request an \
         address, and only one; some load balancers need it in service.annotations"
    );
    Some(not_programmed("AddressNotUsable", message))
}

fn pod_problem(name: &str, deployment: &Value) -> Option<RouteCondition> {
    if deployment["status"]["readyReplicas"].as_u64().is_some_and(|ready| ready > 0) {
        return None;
    }
    let failure =
        items(&deployment["status"]["conditions"]).find(|condition| condition["type"] == "ReplicaFailure");
    Some(match failure.and_then(|condition| condition["message"].as_str()) {
        Some(cause) => {
            not_programmed("NoResources", format!("The Deployment {name} cannot create pods: {cause}"))
        }
        None => not_programmed("Pending", format!("No pod of the Deployment {name} is ready")),
    })
}
