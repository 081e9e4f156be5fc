//! The end-to-end tests: real processes of the real binary, one topology at a time. They need only Rust and a C
//! compiler.
#![allow(clippy::unwrap_used)] // tests may panic with `unwrap`

mod administrators;
mod agent;
mod alone;
mod backup;
mod check;
mod demo;
mod dns;
mod dumpable;
mod durability;
mod explain;
mod export_stream;
mod federation_root;
mod forward_proxy;
mod gateway_ports;
mod hostile;
mod http_mesh;
mod identity;
mod invalid_fields;
mod liveness;
mod membership;
mod messages;
mod rejoin;
mod released;
mod roots;
mod route_commands;
mod routes;
mod routing;
mod soak;
mod store;
mod test_script;
mod traffic;
mod upgrade;
mod user_input;
mod validate;
