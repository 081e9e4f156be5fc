//! The cluster's Gateways: their translation, and what each ingress proxy has received of it. Pure.

mod facts;
mod sent;
mod simulate;
mod state;

pub use crate::ingress_state::{GatewayUnavailable, IngressState};
pub use sent::SentIngress;
pub use simulate::translate_with_routes;
pub use state::IngressStateBuilder;
