//! The demo's steps. Each proves one claim, and also runs as an end-to-end test.

pub mod balancing;
pub mod canary;
pub mod cross_cluster;
pub mod drain;
pub mod enrollment;
pub mod failover;
pub mod ingress;
pub mod liveness;
pub mod networks;
pub mod outlier_detection;
pub mod steady_traffic;
pub mod store;
pub mod unexport;
