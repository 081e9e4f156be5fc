//! Linkerd's objects and annotations.

mod annotations;
mod authorization;
mod server;
mod service_profile;

use crate::output::Output;
use sealane_route::object::GATEWAY_GROUP;

const POLICY: &str = "policy.linkerd.io";
/// The groups and kinds of the routes that Linkerd reads.
const ROUTE_KINDS: [(&str, &str); 3] =
    [(POLICY, "HTTPRoute"), (GATEWAY_GROUP, "HTTPRoute"), (GATEWAY_GROUP, "GRPCRoute")];

pub(crate) fn convert(output: &mut Output<'_>) {
    // As in Linkerd, a ServiceProfile wins over routes and annotations.
    output
        .inventory
        .all("linkerd.io", "ServiceProfile")
        .into_iter()
        .for_each(|it| service_profile::convert(output, it));
    annotations::convert(output);
    authorization::convert(output);
}
