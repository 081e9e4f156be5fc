//! Rewrites a delta for an older proxy. Pure. No other code changes a message because of what its proxy cannot read.
//!
//! Invariant: the downgraded delta admits no caller that the original one excludes. The exception is an identity grant, which
//! an older proxy could keep only by refusing the whole cluster. `sealane status` names such proxies instead.
//!
//! A stream computes some parts only for a proxy that has their feature: routes, rate limits, gateway ports, local calls, key sets
//! and authorizers. Those parts need no downgrade.

use sealane_proto::agent::v1::IngressDelta;
use sealane_proto::agent::v1::proxy_item::Kind;
use sealane_proto::agent::v1::proxy_item_key::Kind as Key;
use sealane_proto::agent::v1::{
    AccessPolicy, DrainedCluster, Mtls, Outbound, ProxyDelta, ProxyItemKey, Routing, local_destination,
};
use sealane_proto::compat::{downgrade_import, is_short};
use sealane_proto::convert::field;
use sealane_proto::federation::v1::Hello;
use sealane_proto::hello::{
    FEATURE_ACCESS_RULES_V2, FEATURE_DENY_RULES, FEATURE_DRAINS, FEATURE_EGRESS, FEATURE_IDENTITY_GRANTS,
    FEATURE_LONG_NAMES, FEATURE_SESSION_PERSISTENCE, FEATURE_TRAFFIC_POLICY_V2, has_feature,
};
use sealane_proto::required_features::{WITH_CAPTURE, is_enforced, of_enforced, of_policy};
use sealane_proto::types::v1::{Candidate, Protocol};
use serde_json::Value;

/// Rewrites a delta for the proxy with this hello.
pub fn downgrade(delta: &mut ProxyDelta, proxy: &Hello) {
    downgrade_access_policies(delta, proxy);
    if !has_feature(proxy, FEATURE_TRAFFIC_POLICY_V2) {
        rewrite_tables(delta, ["failoverOnErrors", "sessionCookie"], remove_traffic_policy_v2_fields);
    }
    if !has_feature(proxy, FEATURE_SESSION_PERSISTENCE) {
        rewrite_tables(delta, ["session_persistence", "sessionCookie"], remove_session_fields);
        delta.ingress.iter_mut().for_each(downgrade_gateway);
    }
    if !has_feature(proxy, FEATURE_DRAINS) {
        mark_drained_candidates(delta);
    }
    if !has_feature(proxy, FEATURE_IDENTITY_GRANTS) {
        refuse_peers_without_identities(delta);
    }
    if !has_feature(proxy, FEATURE_EGRESS) {
        delta.own_egress = None;
    }
    if !has_feature(proxy, FEATURE_LONG_NAMES) {
        remove_long_cluster_names(delta);
    }
}

/// Where the proxy lacks a required feature, it gets policies that deny every caller.
fn downgrade_access_policies(delta: &mut ProxyDelta, proxy: &Hello) {
    let own = delta.own_access.as_ref().map(|own| of_enforced(&own.policies)).unwrap_or_default();
    if WITH_CAPTURE.into_iter().any(|feature| own.contains(feature) && !has_feature(proxy, feature)) {
        // A policy without rules does not apply to plaintext callers.
        delta.set_mtls(Mtls::Strict);
    }
    if !has_feature(proxy, FEATURE_DENY_RULES) || !has_feature(proxy, FEATURE_ACCESS_RULES_V2) {
        remove_unreadable_audits(delta, proxy);
    }
    for item in &mut delta.upserts {
        if let Some(Kind::Inbound(inbound)) = &mut item.kind
            && deny_all_if_unsupported(&mut inbound.access, proxy)
        {
            // This also stops a proxy that knows no policies. Only the denial ends open connections at once.
            inbound.importers.clear();
        }
    }
    let of_pods = [
        delta.mesh.as_mut().map(|mesh| &mut mesh.access),
        delta.own_access.as_mut().map(|own| &mut own.policies),
        delta.unlisted_access.as_mut().map(|unlisted| &mut unlisted.policies),
    ];
    for policies in of_pods.into_iter().flatten() {
        deny_all_if_unsupported(policies, proxy);
    }
}

/// A proxy without deny rules would read an audited deny as an allow rule, and report all other callers. One without
/// `access-rules-v2` would refuse the whole delta for a path of a newer form.
fn remove_unreadable_audits(delta: &mut ProxyDelta, proxy: &Hello) {
    for item in &mut delta.upserts {
        if let Some(Kind::Inbound(inbound)) = &mut item.kind {
            let targets = inbound.ports.iter_mut().flat_map(|port| &mut port.targets);
            remove_unreadable_audits_from(
                proxy,
                &mut inbound.access,
                targets.map(|target| &mut target.access),
            );
        }
    }
    if let Some(unlisted) = &mut delta.unlisted_access {
        remove_unreadable_audits_from(
            proxy,
            &mut unlisted.policies,
            unlisted.pods.iter_mut().map(|pod| &mut pod.access),
        );
    }
    let own = delta.own_access.iter_mut().map(|own| &mut own.policies);
    for policies in own.chain(delta.mesh.iter_mut().map(|mesh| &mut mesh.access)) {
        remove_unreadable_audits_from(proxy, policies, std::iter::empty());
    }
}

/// Also removes the policies that have no other rule, and renumbers `references`, which are indexes into `policies`.
fn remove_unreadable_audits_from<'a>(
    proxy: &Hello,
    policies: &mut Vec<AccessPolicy>,
    references: impl Iterator<Item = &'a mut Vec<u32>>,
) {
    let (mut new_indexes, mut kept) = (Vec::new(), 0);
    policies.retain_mut(|policy| {
        let is_unchanged = is_enforced(policy) || policy.rules.is_empty();
        let is_too_new = !has_feature(proxy, FEATURE_ACCESS_RULES_V2)
            && of_policy(policy).contains(FEATURE_ACCESS_RULES_V2);
        let reads_denies = has_feature(proxy, FEATURE_DENY_RULES);
        policy.rules.retain(|rule| is_unchanged || !is_too_new && (reads_denies || rule.deny.is_none()));
        let is_kept = is_unchanged || !policy.rules.is_empty();
        new_indexes.push(is_kept.then_some(kept));
        kept += u32::from(is_kept);
        is_kept
    });
    for indexes in references {
        *indexes =
            indexes.iter().filter_map(|index| *new_indexes.get(usize::try_from(*index).ok()?)?).collect();
    }
}

/// Removes the rules of all enforced policies if the proxy cannot enforce one of them. Returns whether it did.
fn deny_all_if_unsupported(policies: &mut [AccessPolicy], proxy: &Hello) -> bool {
    let is_unsupported = of_enforced(policies).into_iter().any(|feature| !has_feature(proxy, feature));
    for policy in policies.iter_mut().filter(|policy| is_unsupported && is_enforced(policy)) {
        policy.rules.clear();
        policy.required_features.clear();
        policy.route = None;
    }
    is_unsupported
}

/// A cluster whose identity grant is empty has no legitimate caller, so a proxy without grants can refuse it as a whole.
fn refuse_peers_without_identities(delta: &mut ProxyDelta) {
    for item in &mut delta.upserts {
        if let Some(Kind::Peer(peer)) = &mut item.kind {
            peer.imports_from_us &= !field::identity_patterns(peer.identities.take()).is_empty();
        }
    }
}

/// A proxy without drains follows those that take all calls of all TCP ports, because their candidates become a last resort.
fn mark_drained_candidates(delta: &mut ProxyDelta) {
    for item in &mut delta.upserts {
        let Some(Kind::Outbound(Outbound { import: Some(import), drains, .. })) = &mut item.kind else {
            continue;
        };
        let drains = std::mem::take(drains);
        let tcp_ports = import.ports.iter().filter(|port| port.protocol() == Protocol::Tcp).count();
        if drains.is_empty() || drains.len() < tcp_ports {
            continue;
        }
        let is_emptied = |candidate: &mut Candidate| {
            let keeps_none =
                |drained: &DrainedCluster| drained.cluster == candidate.cluster && drained.keep_percent == 0;
            drains.iter().all(|port| port.clusters.iter().any(keeps_none))
        };
        import.draining.extend(import.candidates.extract_if(.., is_emptied));
    }
}

/// Edits the route tables that have one of these words. A proxy refuses a table with an unknown field, and with it the whole service.
fn rewrite_tables(delta: &mut ProxyDelta, words: [&str; 2], edit: fn(&mut Value)) {
    for routing in delta.upserts.iter_mut().filter_map(|item| routing_of(item.kind.as_mut()?)) {
        edit_json(&mut routing.table, &words, edit);
    }
}

/// This runs for each proxy. So a text without any of the words is not parsed, and another one only as JSON, which compiles no
/// regular expression.
fn edit_json(bytes: &mut Vec<u8>, words: &[&str], edit: fn(&mut Value)) {
    let text = str::from_utf8(bytes).ok().filter(|text| words.iter().any(|word| text.contains(word)));
    if let Some(mut value) = text.and_then(|text| serde_json::from_str::<Value>(text).ok()) {
        edit(&mut value);
        *bytes = value.to_string().into_bytes();
    }
}

fn routing_of(item: &mut Kind) -> Option<&mut Routing> {
    match item {
        Kind::Outbound(outbound) => outbound.routing.as_mut(),
        Kind::Local(destination) => match destination.kind.as_mut()? {
            local_destination::Kind::Service(service) => service.routing.as_mut(),
            _ => None,
        },
        Kind::Inbound(_) | Kind::Peer(_) => None,
    }
}

fn remove_traffic_policy_v2_fields(table: &mut Value) {
    let Some(spec) = table.pointer_mut("/policy/spec").and_then(Value::as_object_mut) else { return };
    spec.remove("failoverOnErrors");
    if spec.get("affinity").is_some_and(|affinity| affinity.get("sessionCookie").is_some()) {
        spec.remove("affinity");
    }
}

fn remove_session_fields(table: &mut Value) {
    if let Some(cookie) =
        table.pointer_mut("/policy/spec/affinity/sessionCookie").and_then(Value::as_object_mut)
    {
        cookie.retain(|name, _| !["path", "domain", "sameSite"].contains(&name.as_str()));
    }
    let ports = table["ports"].as_object_mut().into_iter().flat_map(|ports| ports.values_mut());
    for rule in
        ports.filter_map(|port| port["rules"].as_array_mut()).flatten().filter_map(Value::as_object_mut)
    {
        rule.remove("session_persistence");
    }
}

/// Removes what the proxy of a Gateway would refuse with its whole host or configuration. A rule that would lose a limit answers 500.
fn downgrade_gateway(delta: &mut IngressDelta) {
    delta.gateway.iter_mut().for_each(|config| edit_json(config, &["settings"], remove_gateway_settings));
    for host in &mut delta.virtual_hosts {
        edit_json(host, &["session_persistence", "policies"], remove_rule_policies);
    }
}

fn remove_gateway_settings(config: &mut Value) {
    let Some(settings) = config.get_mut("settings").and_then(Value::as_object_mut) else { return };
    settings.retain(|name, _| {
        !["compression", "unlimitedSources", "proxyProtocolSources"].contains(&name.as_str())
    });
    // With `proxyProtocol`, the older proxy then refuses these peers. If it did not trust them, their clients would escape deny rules.
    if let Some(Value::Array(proxies)) = settings.remove("forwardedHeaderSources")
        && let Some(Value::Array(trusted)) = settings.get_mut("trustedProxies")
    {
        trusted.extend(proxies);
    }
}

fn remove_rule_policies(host: &mut Value) {
    let tables = host["tables"].as_array_mut().into_iter().flatten();
    for rule in
        tables.filter_map(|table| table["rules"].as_array_mut()).flatten().filter_map(Value::as_object_mut)
    {
        rule.remove("session_persistence");
        let policies = rule.remove("policies").unwrap_or_default();
        let has_limit =
            |policy: &Value| !policy["rate_limit"].is_null() || !policy["max_body_bytes"].is_null();
        if policies.as_array().is_some_and(|policies| policies.iter().any(has_limit)) {
            rule["filters"]["error"] =
                "this proxy is too old for the limits of the rule's TrafficPolicy".into();
        }
    }
}

/// A version 1 proxy rejects a cluster name of more than 40 characters. It gets what it would get without those clusters.
fn remove_long_cluster_names(delta: &mut ProxyDelta) {
    let mut removed_imports = Vec::new();
    delta.upserts.retain_mut(|item| match &mut item.kind {
        Some(Kind::Outbound(outbound)) => {
            let Some(import) = &mut outbound.import else { return true };
            let is_kept = downgrade_import(import);
            if !is_kept {
                removed_imports.extend(import.service.clone());
            }
            is_kept
        }
        Some(Kind::Inbound(inbound)) => {
            inbound.importers.retain(|name| is_short(name));
            true
        }
        Some(Kind::Peer(peer)) => is_short(&peer.name),
        Some(Kind::Local(_)) | None => true,
    });
    delta.deletes.retain(|key| match &key.kind {
        Some(Key::Peer(name)) => is_short(name),
        _ => true,
    });
    delta.deletes.extend(
        removed_imports.into_iter().map(|service| ProxyItemKey { kind: Some(Key::Outbound(service)) }),
    );
}

#[cfg(test)]
mod tests;
