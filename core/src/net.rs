//! Network addressing: CIDR ranges and SNI names.

pub mod cidr;
pub mod sni;
