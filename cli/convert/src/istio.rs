//! Istio's objects. All served versions of a kind have the same fields.

mod authorization;
mod call_set;
mod conditions;
mod custom;
mod deny;
mod destination_rule;
mod mesh_config;
mod peer_authentication;
mod ports;
mod request_authentication;
mod targets;
mod virtual_service;

use crate::output::Output;

const NETWORKING: &str = "networking.istio.io";
const SECURITY: &str = "security.istio.io";

pub(crate) fn convert(output: &mut Output<'_>) {
    let inventory = output.inventory;
    inventory
        .all(NETWORKING, "DestinationRule")
        .into_iter()
        .for_each(|it| destination_rule::convert(output, it));
    inventory
        .all(NETWORKING, "VirtualService")
        .into_iter()
        .for_each(|it| virtual_service::convert(output, it));
    authorization::convert(output);
    inventory
        .all(SECURITY, "PeerAuthentication")
        .into_iter()
        .for_each(|it| peer_authentication::convert(output, it));
}
