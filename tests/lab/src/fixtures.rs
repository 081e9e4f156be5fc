//! The topologies and scenarios that tests of several tiers share.

pub mod balancing;
pub mod canary;
pub mod chain;
pub mod dns;
pub mod federation_root;
pub mod gray_failures;
pub mod http_mesh;
pub mod liveness;
pub mod route_commands;
pub mod telemetry;
pub mod users;
