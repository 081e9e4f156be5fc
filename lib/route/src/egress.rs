//! EgressPolicies: which destinations outside its cluster a pod may connect to.
//!
//! An [`EgressTable`] holds the policies of one pod. The proxy enforces its decisions, and the agent predicts them with the same code.
//! [`EgressDestination::binding`] ties a name to an address for the proxy, for suggestions and for previews.

mod answer;
mod destination;
mod observed;
mod policy;
mod table;

pub use crate::spec::{EgressProtocol, StrictCheck};
pub use answer::{AnsweredName, answered_names, may_be_service};
pub use destination::{EgressDestination, HostBinding, HostName, is_host_local};
pub use observed::{ClaimLookup, ClaimSource, ObservedHost, RefusalCause, RuleTarget};
pub use policy::{EgressPolicy, EgressRule, Via};
pub use table::{
    AddressVerdict, EgressDecision, EgressDenial, EgressPath, EgressTable, MAX_UDP_DESTINATIONS, MatchedRule,
};
