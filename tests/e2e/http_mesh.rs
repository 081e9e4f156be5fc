//! Tests HTTP and gRPC from a meshed caller, through a gateway and a sidecar in another cluster.

mod policies;
mod rollout;
mod rotation;
mod telemetry;
