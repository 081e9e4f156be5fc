//! Istio's objects. All served versions of a kind have the same fields.

mod ambient;
mod authorization;
mod call_set;
mod conditions;
mod custom;
mod deny;
mod destination_rule;
mod egress;
mod gateway;
mod mesh_config;
mod peer_authentication;
mod ports;
mod request_authentication;
mod targets;
mod virtual_service;

use crate::field::Field;
use crate::output::Output;
use destination_rule::DestinationRules;
use mesh_config::{ExtensionProviders, MeshConfig};

pub(crate) const NETWORKING: &str = "networking.istio.io";
const SECURITY: &str = "security.istio.io";

/// Istio completes only a host without a dot, so `cart.shop` is not the Service there.
fn check_host(host: &Field<'_>) {
    if host.text().is_some_and(|text| matches!(text.matches('.').count(), 1 | 2)) {
        host.warn("is taken to name a Service, although Istio resolves only short and fully qualified names");
    }
}

pub(crate) fn convert(output: &mut Output<'_>) {
    let destination_rules = DestinationRules::read(output);
    let mut gateway_pods = targets::GatewayPods::default();
    let gateways =
        output.inventory.options.converts_gateways.then(|| gateway::convert(output, &mut gateway_pods));
    virtual_service::convert(output, gateways.as_ref());
    destination_rules.apply(output);
    let configs = MeshConfig::read_all(output.inventory);
    authorization::convert(output, &ExtensionProviders::new(&configs), &gateway_pods);
    peer_authentication::convert(output);
    if output.inventory.options.converts_egress {
        egress::convert(output, &configs);
    }
}
