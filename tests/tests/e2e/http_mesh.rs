//! Tests HTTP and gRPC from a meshed caller, through a gateway and a sidecar in another cluster.

#[path = "http_mesh/fixture.rs"]
mod fixture;
#[path = "http_mesh/rollout.rs"]
mod rollout;
#[path = "http_mesh/third_party.rs"]
mod third_party;
#[path = "http_mesh/versions.rs"]
mod versions;
