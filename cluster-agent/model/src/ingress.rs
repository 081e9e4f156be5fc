//! The cluster's Gateways: their translation, and what each ingress proxy has received of it. Pure.

mod facts;
mod sent;
mod state;

pub use crate::ingress_state::{GatewayUnavailable, IngressState};
pub use sent::SentIngress;
pub use state::IngressStateBuilder;
