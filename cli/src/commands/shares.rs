//! Formats the shares of backends and clusters, for `explain` and `what-if`.

use sealane_api::routes::{BackendShare, RuleShares, SharesChange};
use sealane_client::output;
use sealane_core::text::one_line;

/// For each backend: its name, its share, and its clusters' shares.
pub(super) fn share_rows(backends: &[BackendShare]) -> impl Iterator<Item = [String; 3]> {
    backends.iter().map(|share| {
        let clusters: Vec<String> =
            share.clusters.iter().map(|c| format!("{} {}%", c.cluster, c.percent)).collect();
        let clusters = if clusters.is_empty() { "no ready endpoint".to_owned() } else { clusters.join(", ") };
        [share.backend.clone(), format!("{}%", share.percent), clusters]
    })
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
    let title = one_line(format!("calls from {cluster}{namespace} to {parent}, port {port}"));
    let rows = rows("before", before).into_iter().chain(rows("after", after));
    format!("{title}\n{}", output::table(["", "rule", "backend", "share", "clusters"], rows))
}
