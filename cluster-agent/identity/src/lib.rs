//! The agent's identities: its membership in the federation, the cluster's CA, and the certificates that it issues to proxies.
//!
//! - `enroll`, `federation_client`: joins the federation and renews the agent's certificate; the client for the servers.
//! - `ca`, `root_rotation`: the cluster's certificate authority, and the rotation and automatic renewal of its root
//!   (ADR 21).
//! - `workload`, `token_grant`: issues and renews proxy certificates; the rules for workload tokens, and for the node
//!   proxy's grants.
//! - `key_store`, `state_dir`: what must not be lost, such as keys: in the state directory, or in Secrets that the replicas
//!   share.
//! - `removal`, `removal_notice`: detects that the federation has removed this cluster.
//!
//! Invariant: the private key of the certificate authority never leaves the key store.

pub mod ca;
pub mod enroll;
pub mod expiry_warning;
pub mod federation_client;
pub mod key_store;
pub mod removal;
pub mod removal_notice;
pub mod root_rotation;
pub mod roots_config_map;
pub mod state_dir;
pub mod token_grant;
pub mod workload;
