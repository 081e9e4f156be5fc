//! Istio's objects. All served versions of a kind have the same fields.

mod destination_rule;
mod security;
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
    inventory
        .all(SECURITY, "AuthorizationPolicy")
        .into_iter()
        .for_each(|it| security::convert_authorization(output, it));
    inventory
        .all(SECURITY, "PeerAuthentication")
        .into_iter()
        .for_each(|it| security::convert_authentication(output, it));
}
