//! The agent's data model: the index of the cluster's objects, the catalog of its exported services, the view (imports and
//! peers) received from the servers, and the proxy configuration and desired objects derived from them.
//!
//! It has no async code and no network I/O. Only `view`, `ip_allocator` and `mesh::announced` use files.

pub mod access_findings;
pub mod authorizer_status;
pub mod catalog;
mod condition;
mod config_inputs;
pub mod config_journal;
pub mod desired;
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
pub mod proxy_config;
pub mod routing;
pub mod sent_routes;
pub mod shared_map;
mod status_entries;
pub mod timestamp;
pub mod token_keys;
pub mod truncated_list;
pub mod view;
