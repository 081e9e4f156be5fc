//! Tests HTTP and gRPC from a meshed caller, through a gateway and a sidecar in another cluster, and an opaque port
//! inside one cluster.

#[path = "http_mesh/fixture.rs"]
mod fixture;
#[path = "http_mesh/grpc_interop.rs"]
mod grpc_interop;
#[path = "http_mesh/h2spec.rs"]
mod h2spec;
#[path = "http_mesh/opaque_port.rs"]
mod opaque_port;
#[path = "http_mesh/policies.rs"]
mod policies;
#[path = "http_mesh/rollout.rs"]
mod rollout;
#[path = "http_mesh/rotation.rs"]
mod rotation;
#[path = "http_mesh/telemetry.rs"]
mod telemetry;
#[path = "http_mesh/third_party.rs"]
mod third_party;
#[path = "http_mesh/versions.rs"]
mod versions;
