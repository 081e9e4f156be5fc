//! The agent's identities: its membership in the federation, the cluster's CA, and the certificates that it issues to proxies.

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
