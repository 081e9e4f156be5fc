//! The agent's data model: the index of the cluster's objects, the catalog of its exported services, the view (imports and
//! peers) received from the servers, and the proxy configuration and desired objects derived from them.
//!
//! It has no async code and no network I/O. Only `view`, `ip_allocator` and `mesh::announced` use files.
//!
//! - `index`: each Kubernetes object, reduced to the fields that matter; `index::policy::invalid` decides whether an
//!   invalid policy may hold a deny.
//! - `catalog`: what the cluster exports; `catalog::exit` exports outside hosts (ADR 54).
//! - `view`: the cached view, saved to disk.
//! - `desired`: the objects that should exist in the cluster.
//! - `proxy_config`, `sent_routes`: the proxies' configuration; the routes that each proxy gets with it.
//! - `ingress`: runs the translation of Gateways, and computes each ingress proxy's deltas; its objects (`index::ingress`)
//!   stay out of the catalog.
//! - `observed_calls`: who called whom in the last 30 days, with eviction and blind spots (ADR 55).
//! - `config_journal`: the latest changes of routes and policies, for the history.
//! - `import_index`: the imports by address, for workers that look them up.
//! - `foreign`: which ForeignMeshes and ForeignServices take effect, and which roots are trusted (ADR 34).
//! - `mesh`: which pods are meshed (ADR 27); the answers to their lookups of local addresses.
//! - `routing`: the routes and the TrafficPolicy of each caller, the federation-wide ones among them, and their conditions
//!   and findings.
//! - `policy_status`: the reports about one policy, from which its conditions and findings are derived.
//! - `access_status`, `egress_status`: the status of each AccessPolicy and EgressPolicy.
//! - `access_findings`: which findings of an AccessPolicy are shown, and for which services.
//! - `token_keys`: the state of the fetched key sets, and the condition `KeysReady`.
//! - `lanes`, `gateway_state`: reachability of other clusters; health of this cluster's gateways.
//! - `ip_allocator`, `gateway_ports`: allocate virtual IP addresses and gateway ports to imports.

pub mod access_digest;
pub mod access_findings;
pub mod access_status;
pub mod catalog;
mod condition;
mod config_inputs;
pub mod config_journal;
pub mod desired;
pub mod drain;
pub mod egress_status;
pub mod foreign;
pub mod gateway_ports;
pub mod gateway_state;
pub mod import_index;
pub mod index;
pub mod ingress;
mod ingress_state;
pub mod ingress_status;
pub mod ip_allocator;
mod label_syntax;
pub mod lanes;
pub mod mesh;
mod multimap;
pub mod observed_calls;
pub mod policy_status;
pub mod proxy_config;
pub mod routing;
pub mod sent_routes;
pub mod shared_map;
mod status_entries;
pub mod timestamp;
pub mod token_keys;
pub mod truncated_list;
pub mod view;
