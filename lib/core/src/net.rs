//! Network addressing: CIDR ranges, the ports of proxies, and SNI names.

pub mod cidr;
pub mod ports;
pub mod sni;
