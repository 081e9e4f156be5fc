//! The preview of a drain, which `sealane cluster drain` and `sealane what-if` show.

use crate::k8s::hub::ServerAccess;
use anyhow::Result;
use sealane_api::WhatIf;
use sealane_api::access::AccessVerdict;
use sealane_api::drain_effects::{DrainPreview, StayReason, SupposedDrain};
use sealane_client::exit::CommandFailure;
use sealane_client::output;
use sealane_core::name::ClusterName;
use sealane_core::text::{name_list, one_line};
use std::collections::BTreeSet;

/// The scenario of `what-if` with one drain.
pub(in crate::commands) fn scenario(name: &ClusterName, drain: SupposedDrain) -> String {
    serde_json::json!({"clusters": {name.as_str(): {"drain": drain}}}).to_string()
}

pub(super) async fn fetch(
    servers: ServerAccess<'_>,
    name: &ClusterName,
    drain: SupposedDrain,
) -> Result<WhatIf> {
    servers.what_if(scenario(name, drain)).await.map_err(explain_old_servers)
}

/// Servers before 0.5 refuse the scenario's field.
pub(in crate::commands) fn explain_old_servers(error: anyhow::Error) -> anyhow::Error {
    if !format!("{error:#}").contains("unknown field `drain`") {
        return error;
    }
    let message =
        "the servers are too old for drains: upgrade every server, then run `sealane server raise-version`";
    CommandFailure::Refused(message.to_owned()).into()
}

pub(in crate::commands) fn check_refusals(answer: &WhatIf) -> Result<(), CommandFailure> {
    let mut refusals = answer.drain.iter().flat_map(|drain| &drain.refusals);
    match refusals.any(|refusal| refusal.verdict == AccessVerdict::Denied) {
        true => Err(CommandFailure::Unhealthy(
            "the drain would move callers to clusters that refuse them".to_owned(),
        )),
        false => Ok(()),
    }
}

fn names(all: &BTreeSet<String>) -> String {
    name_list(all.iter().map(String::as_str))
}

/// A table below its title; `None` without rows.
fn section<const N: usize>(title: &str, header: [&str; N], rows: Vec<[String; N]>) -> Option<String> {
    (!rows.is_empty()).then(|| format!("{title}\n{}", output::table(header, rows)))
}

/// One line for each reason, with the way out.
fn remedies(reasons: impl Iterator<Item = StayReason>) -> Option<String> {
    let line = |reason: StayReason| format!("if {}: {}", reason.cause(), reason.remedy());
    let lines = Vec::from_iter(BTreeSet::from_iter(reasons).into_iter().map(line));
    (!lines.is_empty()).then(|| format!("to move these calls too\n  {}", lines.join("\n  ")))
}

pub(in crate::commands) fn text(preview: &DrainPreview) -> String {
    let DrainPreview { cluster, keep_percent, .. } = preview;
    let moved = preview.moved.iter().map(|it| {
        let pods = [it.drained_pods, it.remaining_pods].map(|count| count.to_string());
        let [drained, remaining] = pods;
        [it.service.clone(), it.callers_in.to_string(), it.to.to_string(), drained, remaining]
    });
    let staying = preview.staying.iter().map(|it| {
        let backend =
            it.port.backend.as_ref().map(|backend| format!("backend {backend}: ")).unwrap_or_default();
        let why = format!("{backend}{}", it.port.reason.cause());
        [it.port.service.clone(), it.port.port.to_string(), it.callers_in.to_string(), why]
    });
    let unmoved = preview.unmoved_callers.iter().map(|it| {
        let callers = if it.callers.is_empty() { "-".to_owned() } else { names(&it.callers) };
        [it.cluster.clone(), callers, names(&it.services), it.reason.cause().to_owned()]
    });
    let refusals = preview.refusals.iter().map(|it| {
        let result = if it.verdict == AccessVerdict::Denied { "refused" } else { "may be refused" };
        [it.caller.clone(), it.destination.clone(), format!("{result} in {}", it.cluster), it.reason.clone()]
    });
    let gateways = preview
        .gateways
        .iter()
        .map(|(name, hosts)| [name.clone(), Vec::from_iter(hosts.iter().map(String::as_str)).join(", ")]);
    let reasons = preview.staying.iter().map(|it| it.port.reason);
    let title = format!("{}% of these calls move from {cluster}", 100_u8.saturating_sub(*keep_percent));
    let header = ["service", "callers in", "move to", "drained pods", "remaining pods"];
    let parts = [
        section(&title, header, moved.collect()).or_else(|| Some(format!("no calls move from {cluster}"))),
        section(
            &format!("these calls stay in {cluster}"),
            ["service", "port", "callers in", "why"],
            staying.collect(),
        ),
        section("these callers cannot follow", ["cluster", "callers", "services", "why"], unmoved.collect()),
        remedies(reasons.chain(preview.unmoved_callers.iter().map(|it| it.reason))),
        section(
            "these callers would be refused",
            ["caller", "destination", "result", "why"],
            refusals.collect(),
        ),
        section("these Gateways fail their health check", ["gateway", "host names"], gateways.collect()),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join("\n\n")
}

/// What the preview does not know.
pub(in crate::commands) fn warnings(preview: &DrainPreview) -> Vec<String> {
    let silent = preview.unanswered.iter().map(|(name, why)| {
        let gateways = if *name == preview.cluster { " and Gateways" } else { "" };
        one_line(format!("the callers{gateways} in {name} are not shown, and cannot follow the drain: {why}"))
    });
    silent
        .chain(preview.incomplete.then(|| "the preview is too large, so it omits some rows".to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_preview_says_what_moves_what_stays_and_the_way_out() {
        let list = |name: &str, count: u32| json!({"first": [name], "count": count});
        let preview: DrainPreview = serde_json::from_value(json!({
            "cluster": "west", "keep_percent": 10, "incomplete": false, "refusals": [], "unmoved_callers": [], "gateways": {},
            "moved": [{"service": "shop/cart", "callers_in": list("east", 3), "to": list("north", 1),
                       "drained_pods": 4, "remaining_pods": 2}],
            "staying": [{"service": "shop/pay", "port": 80, "reason": "no_other_exporter", "callers_in": list("east", 1)}],
            "unanswered": {"west": "its agent is not connected"},
        }))
        .unwrap();
        let expected = "\
90% of these calls move from west
SERVICE    CALLERS IN       MOVE TO  DRAINED PODS  REMAINING PODS
shop/cart  east and 2 more  north    4             2

these calls stay in west
SERVICE   PORT  CALLERS IN  WHY
shop/pay  80    east        no other cluster has a ready pod

to move these calls too
  if no other cluster has a ready pod: run and export the service in another cluster";
        assert_eq!(text(&preview), expected);
        let silent = "the callers and Gateways in west are not shown, and cannot follow the drain: its agent is not connected";
        assert_eq!(warnings(&preview), [silent]);
    }

    #[test]
    fn servers_that_do_not_know_drains_get_advice() {
        let refusal = anyhow::anyhow!("invalid assumptions: unknown field `drain`, expected one of `down`");
        let error = explain_old_servers(refusal);
        assert!(
            matches!(error.downcast_ref(), Some(CommandFailure::Refused(why)) if why.contains("raise-version"))
        );
    }
}
