//! The end-to-end tests: real processes of the real binary, one topology at a time.
#![allow(clippy::unwrap_used)] // tests may panic with `unwrap`

#[path = "e2e/administrators.rs"]
mod administrators;
#[path = "e2e/agent.rs"]
mod agent;
#[path = "e2e/alone.rs"]
mod alone;
#[path = "e2e/applications.rs"]
mod applications;
#[path = "e2e/backup.rs"]
mod backup;
#[path = "e2e/capture.rs"]
mod capture;
#[path = "e2e/check.rs"]
mod check;
#[path = "e2e/completion.rs"]
mod completion;
#[path = "e2e/convert.rs"]
mod convert;
#[path = "e2e/demo.rs"]
mod demo;
#[path = "e2e/dns.rs"]
mod dns;
#[path = "e2e/durability.rs"]
mod durability;
#[path = "e2e/explain.rs"]
mod explain;
#[path = "e2e/export_stream.rs"]
mod export_stream;
#[path = "e2e/failures.rs"]
mod failures;
#[path = "e2e/federation_root.rs"]
mod federation_root;
#[path = "e2e/foreign.rs"]
mod foreign;
#[path = "e2e/forward_proxy.rs"]
mod forward_proxy;
#[path = "e2e/gateway_ports.rs"]
mod gateway_ports;
#[path = "e2e/guides.rs"]
mod guides;
#[path = "e2e/hostile.rs"]
mod hostile;
#[path = "e2e/http_mesh.rs"]
mod http_mesh;
#[path = "e2e/identity.rs"]
mod identity;
#[path = "e2e/invalid_fields.rs"]
mod invalid_fields;
#[path = "e2e/liveness.rs"]
mod liveness;
#[path = "e2e/membership.rs"]
mod membership;
#[path = "e2e/messages.rs"]
mod messages;
#[path = "e2e/monitoring.rs"]
mod monitoring;
#[path = "e2e/packages.rs"]
mod packages;
#[path = "e2e/pages.rs"]
mod pages;
#[path = "e2e/peers.rs"]
mod peers;
#[path = "e2e/rejoin.rs"]
mod rejoin;
#[path = "e2e/released.rs"]
mod released;
#[path = "e2e/roots.rs"]
mod roots;
#[path = "e2e/route_commands.rs"]
mod route_commands;
#[path = "e2e/routes.rs"]
mod routes;
#[path = "e2e/routing.rs"]
mod routing;
#[path = "e2e/sessions.rs"]
mod sessions;
#[path = "e2e/soak.rs"]
mod soak;
#[path = "e2e/store.rs"]
mod store;
#[path = "e2e/traffic.rs"]
mod traffic;
#[path = "e2e/upgrade.rs"]
mod upgrade;
#[path = "e2e/user_input.rs"]
mod user_input;
#[path = "e2e/validate.rs"]
mod validate;
