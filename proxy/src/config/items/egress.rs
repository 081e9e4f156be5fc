//! Parses EgressPolicies. An invalid policy allows nothing, and one with an unknown mode is enforced.

use sealane_proto::agent::v1 as wire;
use sealane_proto_policy::{decode_egress_rule, decode_mode, decode_strict};
use sealane_route::access::PolicyMode;
use sealane_route::egress::{EgressPolicy, EgressTable};
use std::sync::Arc;

pub(super) fn table(message: wire::OwnEgress) -> Arc<EgressTable> {
    Arc::new(EgressTable::new(message.policies.into_iter().map(policy).collect()))
}

fn policy(message: wire::EgressPolicy) -> EgressPolicy {
    let mode = decode_mode(message.mode()).unwrap_or(PolicyMode::Enforce);
    let wire::EgressPolicy { name, mode: _, ceiling, strict, rules } = message;
    let rules = rules.into_iter().map(decode_egress_rule).collect::<Result<_, _>>().unwrap_or_else(|error| {
        tracing::error!(%error, policy = name, "the agent sent an invalid EgressPolicy, which allows nothing");
        Vec::new()
    });
    EgressPolicy { name, mode, is_ceiling: ceiling, strict: decode_strict(&strict), rules }
}
