//! `sealane what-if`: where callers would be routed, and which would lose a service, after hypothetical changes.

use super::drain::{parse_percent, preview};
use anyhow::{Context, Result, ensure};
use hyper::body::Bytes;
use sealane_api::access::AccessVerdict;
use sealane_api::drain_effects::SupposedDrain;
use sealane_api::observed_calls::{CallCoverage, RefusedCall};
use sealane_api::{CallersMoved, WhatIf};
use sealane_client::exit::CommandFailure;
use sealane_client::output::{self, OutputFormat};
use sealane_client::rest::StatusClient;
use sealane_core::name::ClusterName;
use sealane_core::text::encoding::decode_strict;
use sealane_core::text::one_line;
use sealane_core::time::{humanize_seconds, parse_duration};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The size limit of the `--file` input, which equals the servers' limit.
const MAX_FILE_SIZE: u64 = 2 * 1024 * 1024;

/// Arguments of `sealane what-if`.
#[derive(Debug, Clone, clap::Args)]
#[command(group = clap::ArgGroup::new("assumptions").args(["cluster_down", "cluster_drained", "file"]).required(true).multiple(true))]
pub struct WhatIfArgs {
    /// Assume that this cluster is down. For several clusters, separate them by commas or repeat the option.
    #[arg(long, value_name = "CLUSTER", value_delimiter = ',')]
    pub cluster_down: Vec<ClusterName>,
    /// Assume that this cluster is drained.
    #[arg(long, value_name = "CLUSTER", conflicts_with = "file")]
    pub cluster_drained: Option<ClusterName>,
    /// The share of the drained cluster's traffic that stays.
    #[arg(long, value_name = "PERCENT", default_value = "0%", value_parser = parse_percent, requires = "cluster_drained")]
    pub keep: u8,
    /// A YAML or JSON file with the assumed changes, or with Services, ServiceExports, routes, TrafficPolicies,
    /// AccessPolicies and EgressPolicies; `-` reads standard input.
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// The cluster that is assumed to have the objects of the file.
    #[arg(long, value_name = "CLUSTER", requires = "file")]
    pub cluster: Option<ClusterName>,
    /// Check policies only against the connections that were seen in this time, such as `7d`. Agents keep them for 30 days.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "file")]
    pub since: Option<Duration>,
    /// Exit with 0 even if policies were checked against incomplete data, for example because an agent did not answer.
    #[arg(long, requires = "file")]
    pub allow_incomplete: bool,
}

/// Shows what would change.
///
/// # Errors
/// Fails if no server responds, the file is unreadable, an assumed change is invalid, a policy would refuse a connection or a drained cluster's callers, or
/// the observed connections are incomplete.
pub async fn run(client: &StatusClient, args: &WhatIfArgs, format: OutputFormat) -> Result<()> {
    let facts = args.file.as_deref().map(read).transpose()?;
    let drain = SupposedDrain { keep_percent: args.keep, gateways: false };
    let facts = facts.or_else(|| Some(preview::scenario(args.cluster_drained.as_ref()?, drain).into()));
    let mut query = Vec::new();
    if !args.cluster_down.is_empty() {
        query.push(format!("cluster_down={}", names(&args.cluster_down)));
    }
    query.extend(args.cluster.as_ref().map(|cluster| format!("cluster={cluster}")));
    query.extend(args.since.map(|since| format!("since={}s", since.as_secs())));
    let answer = client.what_if(&query.join("&"), facts).await.map_err(preview::explain_old_servers)?;
    output::print(format, &answer, text)?;
    Ok(check_answer(args, &answer)?)
}

fn check_answer(args: &WhatIfArgs, answer: &WhatIf) -> Result<(), CommandFailure> {
    // `cluster drain` gets its preview from a server's pod with `--file`, and needs the exit code 0 to show the refusals.
    if args.cluster_drained.is_some() {
        preview::check_refusals(answer)?;
    }
    check_preview(&answer.refusals, answer.coverage.as_ref(), args.allow_incomplete)
}

/// Missing data must not let a pipeline pass.
fn check_preview(
    refusals: &[RefusedCall],
    coverage: Option<&CallCoverage>,
    allow_incomplete: bool,
) -> Result<(), CommandFailure> {
    let message = if refusals.iter().any(|refusal| refusal.verdict == AccessVerdict::Denied) {
        "these policies would refuse connections if they were enforced"
    } else if !allow_incomplete && coverage.is_some_and(|coverage| coverage.incomplete) {
        "these policies may refuse connections that were not seen: to accept that, add --allow-incomplete"
    } else {
        return Ok(());
    };
    Err(CommandFailure::Unhealthy(message.to_owned()))
}

fn names(clusters: &[ClusterName]) -> String {
    clusters.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

pub(super) fn read(path: &Path) -> Result<Bytes> {
    let source: Box<dyn Read> = match path.as_os_str() == "-" {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path).with_context(|| format!("cannot open {}", path.display()))?),
    };
    let mut bytes = Vec::new();
    let read = source.take(MAX_FILE_SIZE + 1).read_to_end(&mut bytes);
    read.with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(
        bytes.len() as u64 <= MAX_FILE_SIZE,
        "{} is larger than 2 MiB: leave out what does not change",
        path.display()
    );
    Ok(decode_strict(&bytes).with_context(|| path.display().to_string())?.into())
}

pub(super) fn text(answer: &WhatIf) -> String {
    let mut text = match answer.changes.is_empty() {
        true if !answer.shares.is_empty() || answer.coverage.is_some() || answer.drain.is_some() => {
            String::new()
        }
        true if !answer.warnings.is_empty() => "no share changes".to_owned(),
        true => "nothing changes: all callers keep their current routes".to_owned(),
        false => output::table(
            ["service", "callers in", "current target", "new target"],
            answer.changes.iter().map(row),
        ),
    };
    if answer.left_out > 0 {
        text.push_str(&format!(
            "\n\n{} more imports may change, but were not evaluated because there are too many. They have \
             more remaining exporting clusters than those above",
            answer.left_out
        ));
    }
    let warnings = answer.warnings.iter().cloned().chain(answer.drain.iter().flat_map(preview::warnings));
    let warnings: Vec<String> = warnings.map(|text| one_line(format!("warning: {text}"))).collect();
    let parts = [text].into_iter().chain(answer.shares.iter().map(super::shares::change_text));
    let access = answer.coverage.as_ref().map(|coverage| refusals_text(&answer.refusals, coverage));
    parts
        .chain(answer.drain.as_ref().map(preview::text))
        .chain(access)
        .chain([warnings.join("\n")])
        .filter(|part| !part.is_empty())
        .collect::<Vec<_>>()
        .join("\n\n")
}

fn refusals_text(refusals: &[RefusedCall], coverage: &CallCoverage) -> String {
    let result = match refusals {
        [] => "if enforced, these policies would refuse no observed connection, now or after a failover"
            .to_owned(),
        _ => output::table(
            ["caller", "destination", "last seen", "result", "why"],
            refusals.iter().map(refusal_row),
        ),
    };
    let windows =
        coverage.since.iter().map(|(cluster, since)| format!("observed in {cluster} since {since}"));
    let gaps = coverage.gaps.iter().map(|gap| format!("not seen {gap}"));
    let incomplete = coverage.incomplete.then(|| "warning: this result is incomplete".to_owned());
    format!("{result}\n\n{}", Vec::from_iter(windows.chain(gaps).chain(incomplete).map(one_line)).join("\n"))
}

fn refusal_row(refusal: &RefusedCall) -> [String; 5] {
    // Proxies repeat their reports once a minute.
    let last_seen = match refusal.last_seen_age_ms / 1_000 {
        0..120 => "now".to_owned(),
        seconds => format!("{} ago", humanize_seconds(seconds)),
    };
    let verdict = if refusal.verdict == AccessVerdict::Denied { "refused" } else { "may be refused" };
    let result =
        refusal.failover.as_ref().map_or(verdict.to_owned(), |failover| format!("{verdict} {failover}"));
    [refusal.caller.clone(), refusal.destination.clone(), last_seen, result, refusal.reason.clone()]
}

fn row(moved: &CallersMoved) -> [String; 4] {
    let destinations = |clusters: &[String]| match clusters {
        [] => "nowhere".to_owned(),
        clusters => clusters.join(", "),
    };
    let after = if moved.loses { "no endpoints".to_owned() } else { destinations(&moved.after) };
    [moved.service.clone(), moved.importer.clone(), destinations(&moved.before), after]
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_api::Freshness;

    #[test]
    fn missing_assumptions_error_names_both_options() {
        let parse = |line: &str| <crate::args::Args as clap::Parser>::try_parse_from(line.split(' '));
        let error = parse("sealane what-if").unwrap_err().to_string();
        assert!(error.contains("--cluster-down") && error.contains("--file"), "{error}");
        for options in [
            "--cluster-down west",
            "--cluster-drained west --keep 5%",
            "-f facts.yaml",
            "-f facts.yaml --cluster-down west",
        ] {
            assert!(parse(&format!("sealane what-if {options}")).is_ok(), "{options}");
        }
        assert!(parse("sealane what-if --cluster-down west --cluster east").is_err(), "it needs a file");
    }

    #[test]
    fn rerouted_callers_are_distinguished_from_those_that_lose_a_service() {
        let moved = |after: &[&str]| CallersMoved {
            importer: "east".to_owned(),
            service: "shop/cart".to_owned(),
            before: vec!["west".to_owned()],
            after: after.iter().map(|&name| name.to_owned()).collect(),
            loses: after.is_empty(),
        };
        let freshness = Freshness { revision: "1.9".to_owned(), age_ms: Some(0), leader: Some(1) };
        let mut answer = WhatIf {
            freshness,
            changes: vec![moved(&[]), moved(&["north"])],
            left_out: 0,
            shares: Vec::new(),
            warnings: Vec::new(),
            refusals: Vec::new(),
            coverage: None,
            drain: None,
            only_copies: Vec::new(),
        };
        let table = "SERVICE    CALLERS IN  CURRENT TARGET  NEW TARGET\n\
                     shop/cart  east        west            no endpoints\n\
                     shop/cart  east        west            north";
        assert_eq!(text(&answer), table);
        answer.changes.clear();
        assert_eq!(text(&answer), "nothing changes: all callers keep their current routes");
    }

    #[test]
    fn an_incomplete_preview_fails_unless_it_is_allowed() {
        let incomplete = CallCoverage { incomplete: true, ..CallCoverage::default() };
        assert!(matches!(check_preview(&[], Some(&incomplete), false), Err(CommandFailure::Unhealthy(_))));
        assert!(check_preview(&[], Some(&incomplete), true).is_ok());
        assert!(check_preview(&[], Some(&CallCoverage::default()), false).is_ok());
        assert!(check_preview(&[], None, false).is_ok());
    }

    #[test]
    fn a_drain_that_moves_callers_to_a_refusal_fails() {
        use crate::args::{Args, Command};
        let parsed = <Args as clap::Parser>::parse_from(["sealane", "what-if", "--cluster-drained", "west"]);
        let Command::WhatIf(args) = parsed.command else { panic!("not what-if") };
        let answer = |verdict: &str| -> WhatIf {
            let refusal = serde_json::json!({"verdict": verdict, "cluster": "north", "caller": "east/billing/bill",
                "destination": "shop/cart:8080", "reason": "", "last_seen_age_ms": 0});
            let drain = sealane_api::drain_effects::DrainPreview {
                refusals: vec![serde_json::from_value(refusal).unwrap()],
                ..Default::default()
            };
            let answer = serde_json::json!({"revision": "1.9", "age_ms": 0, "leader": 1, "changes": [], "left_out": 0, "drain": drain});
            serde_json::from_value(answer).unwrap()
        };
        assert!(matches!(check_answer(&args, &answer("denied")), Err(CommandFailure::Unhealthy(_))));
        assert!(check_answer(&args, &answer("conditional")).is_ok());
    }

    #[test]
    fn a_file_that_is_missing_is_named() {
        let refused = read(Path::new("/nowhere/facts.yaml")).unwrap_err().to_string();
        assert_eq!(refused, "cannot open /nowhere/facts.yaml");
    }
}
