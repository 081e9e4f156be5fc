//! AccessPolicies: the one model that the agent, the proxy and the CLI share.
//!
//! An [`AccessTable`] holds the policies of one pod or one Gateway, and decides about its connections and requests.

mod authorizer;
mod capture;
mod denial;
mod header;
mod outside;
mod overlap;
mod path;
mod pattern;
mod prediction;
mod request;
mod request_path;
mod rule;
mod table;
mod token;
mod token_source;

pub use authorizer::{Authorizer, AuthorizerKind, AuthorizerProtocol, is_authorizer_header};
pub use capture::PortSet;
pub use denial::{Denial, DenialCause};
pub use header::HeaderMatch;
pub use overlap::RuleOverlap;
pub use path::{PathPattern, PathPatternError};
pub use pattern::{CallerDomains, PatternFault};
pub use prediction::AccessRestriction;
pub use request::{AuthorizerCall, RequestDecision, RequestRules};
pub use request_path::{RequestPath, canonical_escapes};
pub use rule::{AccessRule, CallerIdentity, OutsideClient, RuleAction, is_method, matches_foreign_identity};
pub use table::{AccessDecision, AccessPolicy, AccessTable, PolicyMode, RouteScope};
pub use token::{Claims, TokenError, TokenRule};
pub use token_source::{TokenLocation, TokenSource};
