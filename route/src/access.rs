//! AccessPolicies: the one model that the agent, the proxy and the CLI share.
//!
//! An [`AccessTable`] holds the policies of one pod, and decides about its connections and requests.

mod overlap;
mod path;
mod rule;
mod table;

pub use overlap::RuleOverlap;
pub use path::{PathPattern, PathPatternError, RequestPath};
pub use rule::{AccessRule, CallerIdentity, is_method, matches_foreign_identity};
pub use table::{AccessDecision, AccessPolicy, AccessTable, PolicyMode, RequestRules};
