//! Formats the shares of backends and clusters, ejections and access verdicts, for `explain` and `what-if`.

use sealane_api::access::AccessCheck;
use sealane_api::requests::EjectionRow;
use sealane_api::routes::{BackendShare, RuleShares, ServiceShares, SharesChange};
use sealane_client::output;
use sealane_core::text::one_line;

/// For each backend: its name, its share, and its clusters' shares.
pub(super) fn share_rows(backends: &[BackendShare]) -> impl Iterator<Item = [String; 3]> {
    backends.iter().map(|share| {
        let policy = share.policy.as_ref().map(|name| format!(" (TrafficPolicy {name})")).unwrap_or_default();
        [share.backend.clone(), format!("{}%", share.percent), share.destinations() + &policy]
    })
}

/// For each port a table of its shares, and then the notes.
pub(super) fn service_text(shares: &ServiceShares) -> String {
    let mut text = String::new();
    for port in &shares.ports {
        let callers =
            port.caller_namespace.as_ref().map(|name| format!(", for callers in the namespace {name}"));
        let rows = port.rules.iter().flat_map(|rule| {
            let name = rule.rule.as_deref().unwrap_or("no route");
            let matches = rule.matches.as_deref().unwrap_or("everything");
            share_rows(&rule.backends).map(|[backend, share, clusters]| {
                [name.to_owned(), matches.to_owned(), backend, share, clusters]
            })
        });
        let title = one_line(format!("shares of port {}{}", port.port, callers.unwrap_or_default()));
        text += &format!(
            "\n{title}\n{}\n",
            output::table(["rule", "matches", "backend", "share", "clusters"], rows)
        );
    }
    let policy = shares.policy.iter().map(|name| format!("TrafficPolicy {name} applies"));
    policy
        .chain(shares.notes.iter().cloned())
        .fold(text, |text, note| format!("{text}  {}\n", one_line(note)))
}

pub(super) fn ejection_line(ejection: &EjectionRow) -> String {
    let EjectionRow { service, cluster, pod, from_cluster, proxies } = ejection;
    let what = pod.as_ref().map_or("all pods".to_owned(), |pod| format!("the pod {pod}"));
    let who = if *proxies == 1 {
        format!("1 proxy in {from_cluster} has")
    } else {
        format!("{proxies} proxies in {from_cluster} have")
    };
    one_line(format!("{who} ejected {what} of {service} in {cluster}"))
}

pub(super) fn access_table(checks: &[AccessCheck]) -> String {
    let row = |check: &AccessCheck| {
        let AccessCheck { verdict, cluster, service, port, message, pods, total_pods, .. } = check;
        [
            super::enum_label(verdict),
            format!("{service}:{port} in {cluster}"),
            format!("{pods}/{total_pods}"),
            message.clone(),
        ]
    };
    output::table(["access", "service", "pods", "why"], checks.iter().map(row))
}

/// A title, and a table of the shares before and after.
pub(super) fn change_text(change: &SharesChange) -> String {
    let rows = |when: &str, rules: &[RuleShares]| {
        let mut rows = Vec::new();
        for rule in rules {
            let name = || rule.rule.clone().unwrap_or_else(|| "no route".to_owned());
            let none = rule.backends.is_empty().then(|| ["none", "-", "-"].map(str::to_owned));
            let backends = share_rows(&rule.backends).chain(none);
            rows.extend(
                backends
                    .map(|[backend, share, clusters]| [when.to_owned(), name(), backend, share, clusters]),
            );
        }
        rows
    };
    let SharesChange { cluster, caller_namespace, parent, port, before, after } = change;
    let namespace = caller_namespace.as_ref().map(|name| format!(" (namespace {name})")).unwrap_or_default();
    let title = one_line(format!("traffic from {cluster}{namespace} to {parent}, port {port}"));
    let rows = rows("before", before).into_iter().chain(rows("after", after));
    format!("{title}\n{}", output::table(["", "rule", "backend", "share", "clusters"], rows))
}
