//! EgressPolicies: which destinations outside its cluster a pod may connect to.
//!
//! An [`EgressTable`] holds the policies of one pod. The proxy enforces its decisions, and the agent predicts them with the same code.

mod destination;
mod policy;
mod table;

pub use destination::{EgressDestination, HostName, is_host_local};
pub use policy::{EgressPolicy, EgressRule, Via};
pub use table::{EgressDecision, EgressDenial, EgressPath, EgressTable, MatchedRule};
