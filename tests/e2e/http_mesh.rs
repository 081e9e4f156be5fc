//! Tests HTTP and gRPC from a meshed caller, through a gateway and a sidecar in another cluster.

mod chains;
mod end_users;
mod policies;
mod rollout;
mod rotation;
mod telemetry;
