//! Discovers the gateways' external addresses from their Service, unless they are configured.
//!
//! [`addresses`] takes them from the Service's annotation, else from its load balancer, else from the gateways' nodes.

use futures::StreamExt;
use k8s_openapi::api::core::v1::{Service, ServicePort};
use kube::runtime::watcher;
use kube::{Api, Client};
use sealane_agent_k8s::{WATCH_TIMEOUT, describe_watch_error};
use sealane_core::labels::GATEWAY_ADDRESS_ANNOTATION;
use sealane_core::model::endpoint::{GatewayAddress, GatewayHost};
use sealane_core::name::ServiceKey;
use sealane_runtime::backoff::Backoff;
use sealane_runtime::egress::without_brackets;
use sealane_runtime::watch_ext;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The name of the Service port that other clusters dial. The first port is the fallback.
const GATEWAY_PORT_NAME: &str = "gateway";
/// The servers' limit on gateways per cluster.
const MAX_GATEWAY_ADDRESSES: usize = 64;
/// The initial and maximum backoff for watching the Service.
const WATCH_RETRY_BACKOFF: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(3));

/// The gateways' external addresses; `None` until they are known.
pub type ExternalGatewayAddresses = Option<Vec<GatewayAddress>>;

/// The input and output channels of address discovery.
#[derive(Debug)]
pub struct ExternalAddressChannels {
    /// The addresses of the nodes that run ready gateways; `None` until the initial sync.
    pub nodes: watch::Receiver<Option<BTreeSet<IpAddr>>>,
    /// Publishes the gateways' external addresses.
    pub addresses: watch::Sender<ExternalGatewayAddresses>,
}

/// Watches the gateways' Service until stopped. Its last known state applies while it cannot be read.
pub async fn watch_external_addresses(
    client: Client,
    key: ServiceKey,
    mut channels: ExternalAddressChannels,
    stop: CancellationToken,
) {
    let api: Api<Service> = Api::namespaced(client, key.namespace.as_str());
    let seconds = u32::try_from(WATCH_TIMEOUT.as_secs()).unwrap_or(u32::MAX);
    let config = watcher::Config::default().fields(&format!("metadata.name={}", key.name)).timeout(seconds);
    let mut events = watcher::watcher(api, config).boxed();
    let (mut service, mut listing, mut is_read) = (None, None, false);
    let (mut backoff, mut has_failed) = (Backoff::new(WATCH_RETRY_BACKOFF.0, WATCH_RETRY_BACKOFF.1), false);
    loop {
        let nodes = channels.nodes.borrow_and_update().clone();
        if let Some(nodes) = nodes.filter(|_| is_read) {
            publish(&channels.addresses, service.as_ref(), &nodes);
        }
        let event = tokio::select! {
            () = stop.cancelled() => return,
            changed = channels.nodes.changed() => if changed.is_err() { return } else { continue },
            Some(event) = events.next() => event,
        };
        match event {
            Ok(watcher::Event::Init) => listing = None,
            Ok(watcher::Event::InitApply(found)) => listing = Some(found),
            Ok(watcher::Event::InitDone) => (service, is_read) = (listing.take(), true),
            Ok(watcher::Event::Apply(found)) => service = Some(found),
            Ok(watcher::Event::Delete(_)) => service = None,
            Err(error) => {
                if !std::mem::replace(&mut has_failed, true) {
                    let reason = describe_watch_error(&error);
                    tracing::warn!(service = %key, reason, "cannot read the Service of the gateways");
                }
                stop.run_until_cancelled(sleep(backoff.next_delay())).await;
                continue;
            }
        }
        has_failed = false;
        backoff.reset();
    }
}

fn publish(
    sender: &watch::Sender<ExternalGatewayAddresses>,
    service: Option<&Service>,
    nodes: &BTreeSet<IpAddr>,
) {
    let mut field_errors = Vec::new();
    let found = service.map(|service| addresses(service, nodes, &mut field_errors)).unwrap_or_default();
    let shown = found.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if !watch_ext::send_if_changed(sender, Some(found)) {
        return;
    }
    if !shown.is_empty() {
        tracing::info!(addresses = shown, "discovered the external addresses of the gateways");
    }
    for flaw in field_errors {
        tracing::warn!(reason = flaw, "ignoring an address in the annotation {GATEWAY_ADDRESS_ANNOTATION}");
    }
}

/// The addresses at which a Service is reached from outside its cluster.
fn addresses(
    service: &Service,
    nodes: &BTreeSet<IpAddr>,
    field_errors: &mut Vec<String>,
) -> Vec<GatewayAddress> {
    let Some(spec) = &service.spec else { return Vec::new() };
    let ports = spec.ports.as_deref().unwrap_or_default();
    let is_gateway_port = |port: &&ServicePort| port.name.as_deref() == Some(GATEWAY_PORT_NAME);
    let Some(port) = ports.iter().find(is_gateway_port).or(ports.first()) else { return Vec::new() };
    let annotation =
        service.metadata.annotations.as_ref().and_then(|all| all.get(GATEWAY_ADDRESS_ANNOTATION));
    let annotation = annotation.filter(|annotation| !annotation.trim().is_empty());
    let mut found = Vec::new();
    if let Some(annotation) = annotation {
        for text in annotation.split(',').map(str::trim).filter(|text| !text.is_empty()) {
            match parse_address(text, port.port) {
                Ok(address) => found.push(address),
                Err(why) => field_errors.push(why),
            }
        }
    } else {
        let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
        let ingress = status.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default();
        let hosts = ingress.iter().filter_map(|one| one.ip.as_ref().or(one.hostname.as_ref()));
        found.extend(hosts.filter_map(|host| parse_address(&host.to_ascii_lowercase(), port.port).ok()));
    }
    let number = port.node_port.and_then(|number| u16::try_from(number).ok()).filter(|number| *number != 0);
    if let Some(port) = number
        && found.is_empty()
        && annotation.is_none()
        && spec.type_.as_deref() == Some("NodePort")
    {
        let families = spec.ip_families.as_deref().unwrap_or_default();
        let serves = |ip: &IpAddr| {
            let family = if ip.is_ipv4() { "IPv4" } else { "IPv6" };
            families.is_empty() || families.iter().any(|one| one == family)
        };
        let reached = nodes.iter().copied().filter(serves);
        found.extend(reached.map(|ip| GatewayAddress { host: GatewayHost::Ip(ip), port }));
    }
    found.truncate(MAX_GATEWAY_ADDRESSES);
    found
}

/// Parses `HOST:PORT`, or `HOST` with `port` as the default.
fn parse_address(text: &str, port: i32) -> Result<GatewayAddress, String> {
    let is_host = !text.contains(':') || without_brackets(text).parse::<IpAddr>().is_ok();
    if is_host { format!("{text}:{port}").parse() } else { text.parse() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn found(kind: &str, annotation: Option<&str>, ingress: &Value) -> (Vec<String>, usize) {
        let annotations = annotation.map(|value| json!({ GATEWAY_ADDRESS_ANNOTATION: value }));
        let ports =
            json!([{ "name": "other", "port": 1 }, { "name": "gateway", "port": 15443, "nodePort": 30443 }]);
        let service = json!({
            "metadata": { "name": "sealane-gateway", "annotations": annotations },
            "spec": { "type": kind, "ports": ports, "ipFamilies": ["IPv4"] },
            "status": { "loadBalancer": { "ingress": ingress } },
        });
        let nodes = ["192.0.2.1", "192.0.2.2", "2001:db8::1"].iter().map(|ip| ip.parse().unwrap());
        let nodes: BTreeSet<IpAddr> = nodes.collect();
        let mut field_errors = Vec::new();
        let found = addresses(&serde_json::from_value(service).unwrap(), &nodes, &mut field_errors);
        (found.iter().map(ToString::to_string).collect(), field_errors.len())
    }

    #[test]
    fn annotation_precedes_load_balancer_which_precedes_nodes() {
        let balancer = json!([{ "ip": "203.0.113.7" }, { "hostname": "A1.elb.example.com" }]);
        type Case<'a> = (&'a str, Option<&'a str>, &'a Value, &'a [&'a str], usize);
        let table: [Case<'_>; 8] = [
            ("LoadBalancer", None, &balancer, &["203.0.113.7:15443", "a1.elb.example.com:15443"], 0),
            ("LoadBalancer", None, &Value::Null, &[], 0),
            (
                "LoadBalancer",
                Some("gw.example.com, 198.51.100.1:443"),
                &balancer,
                &["gw.example.com:15443", "198.51.100.1:443"],
                0,
            ),
            (
                "ClusterIP",
                Some("2001:db8::9,[2001:db8::9],[2001:db8::9]:443"),
                &Value::Null,
                &["[2001:db8::9]:15443", "[2001:db8::9]:15443", "[2001:db8::9]:443"],
                0,
            ),
            ("LoadBalancer", Some("0.0.0.0, gw.example.com"), &balancer, &["gw.example.com:15443"], 1),
            ("LoadBalancer", Some(" "), &balancer, &["203.0.113.7:15443", "a1.elb.example.com:15443"], 0),
            ("NodePort", None, &Value::Null, &["192.0.2.1:30443", "192.0.2.2:30443"], 0),
            ("ClusterIP", None, &Value::Null, &[], 0),
        ];
        for (kind, annotation, ingress, expected, field_errors) in table {
            let expected: Vec<String> = expected.iter().map(|text| (*text).to_owned()).collect();
            assert_eq!(found(kind, annotation, ingress), (expected, field_errors), "{kind} {annotation:?}");
        }
    }
}
