//! Linkerd's objects and annotations.

mod annotations;
mod authorization;
mod default_policy;
mod egress;
mod routes;
mod server;
mod server_routes;
mod service_profile;

use crate::output::Output;
use sealane_route::object::GATEWAY_GROUP;

const POLICY: &str = "policy.linkerd.io";
/// The groups and kinds of the routes that Linkerd reads.
const ROUTE_KINDS: [(&str, &str); 3] =
    [(POLICY, "HTTPRoute"), (GATEWAY_GROUP, "HTTPRoute"), (GATEWAY_GROUP, "GRPCRoute")];

pub(crate) fn convert(output: &mut Output<'_>) {
    let profiles = service_profile::convert(output);
    let routed = routes::convert(output, &profiles);
    annotations::convert(output, &profiles, &routed);
    authorization::convert(output);
    default_policy::convert(output);
    if output.inventory.options.converts_egress {
        egress::convert(output);
    }
}
