//! Fault injection: failing applications, connection floods, forged certificates, impostors, power loss and preloaded shims.

pub mod application;
pub mod client;
pub mod flood;
pub mod forge;
pub mod impostor;
pub mod power;
pub mod shim;
