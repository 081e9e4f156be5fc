//! `sealane wait`: waits until objects or a revision are in force in every cluster and proxy.
//!
//! Invariant: the command succeeds only if every object is in force, or its output names the object as not checked.

mod files;

pub(crate) use files::WaitManifests;

use super::token::parse_positive_duration;
use anyhow::Result;
use sealane_api::rollout_kinds::{RolloutSupport, checked_kinds};
use sealane_api::routes::{
    ObjectAbsence, PendingCause, Rollout, RolloutCheck, RolloutRequest, RolloutState, SkipReason,
};
use sealane_client::exit::CommandFailure;
use sealane_client::output::{self, OutputFormat, or_dash, print_progress};
use sealane_client::rest::StatusClient;
use sealane_core::name::ClusterName;
use sealane_core::text::one_line;
use sealane_core::time::Revision;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The first and the longest pause between two checks.
const POLL_INTERVAL: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];
/// Progress is shown only for a wait that takes longer than this.
const PROGRESS_DELAY: Duration = Duration::from_secs(1);
/// How long a new CRD may take to be served by all of a cluster's API servers.
const NEW_CRD_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// How long an agent may take to read a new manifest file.
const NEW_MANIFEST_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// The most checks that one line of progress, or an error, names.
const MAX_NAMED_CHECKS: usize = 5;
const OLD_SERVERS: &str = "cannot check this kind: the servers are older than 0.5";

/// The examples of `sealane wait`.
pub const HELP: &str = "\
Examples:
  sealane wait -f route.yaml                    after `kubectl apply -f route.yaml`: wait for exactly this content
  sealane wait -f manifests/ --cluster west     all YAML and JSON files, with subfolders
  sealane wait httproute/shop/cart              wait for the version that the agent has now
  sealane wait trafficpolicy/shop/cart --generation 7 --cluster west
  sealane wait --revision 1.42 --timeout 30s    a revision from `sealane history` or `sealane status`
  sealane wait -f route.yaml -o json | jq .checks

Exit codes: 0 the objects or the revision are in force; 3 an object, its CRD or its Gateway does not exist; 4 an object is \
rejected, a route gets no request, or a copy still differs from that of the service's owner at the timeout; \
7 the timeout expired, or an agent or the servers are too old to check an object.";

/// Arguments of `sealane wait`.
#[derive(Debug, Clone, clap::Args)]
#[command(group = clap::ArgGroup::new("subjects").args(["objects", "file", "revision"]).required(true).multiple(true))]
pub struct WaitArgs {
    /// Routes, policies, exports, Gateways or foreign objects. KIND is the kind in lower case, such as httproute or
    /// accesspolicy. Name a GatewayClass as gatewayclass/NAME.
    #[arg(value_name = "KIND/NAMESPACE/NAME")]
    pub objects: Vec<String>,
    /// Wait for the objects of this file or folder, with exactly its content; `-` reads standard input. Repeatable.
    #[arg(short, long, value_name = "FILE")]
    pub file: Vec<PathBuf>,
    /// Wait for at least this `metadata.generation` of the named objects.
    #[arg(long, value_name = "NUMBER", requires = "objects", conflicts_with = "file")]
    pub generation: Option<u64>,
    /// Wait until every cluster and proxy has applied this revision.
    #[arg(long, value_name = "REVISION")]
    pub revision: Option<Revision>,
    /// The cluster that has the objects [default: every cluster that has an object of that name].
    #[arg(long, value_name = "CLUSTER")]
    pub cluster: Option<ClusterName>,
    /// Do not wait for this cluster. For several clusters, separate them by commas or repeat the option.
    #[arg(long, value_name = "CLUSTER", value_delimiter = ',')]
    pub ignore_cluster: Vec<ClusterName>,
    /// Also wait for objects that do not exist yet, such as those that a GitOps controller will apply.
    #[arg(long)]
    pub allow_missing: bool,
    /// Succeed although an agent or the servers are too old to check an object.
    #[arg(long)]
    pub allow_unchecked: bool,
    /// Succeed once the connected proxies have a policy, although it selects pods without a working proxy.
    #[arg(long)]
    pub allow_unenforced: bool,
    /// How long to wait.
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = parse_positive_duration)]
    pub timeout: Duration,
}

impl WaitArgs {
    /// Whether a check decides the result. The flags exclude some pending ones.
    fn counts(&self, check: &RolloutCheck) -> bool {
        match check.pending_cause {
            None => true,
            Some(PendingCause::CannotCheck) => !self.allow_unchecked,
            Some(PendingCause::NotEnforced) => !self.allow_unenforced,
        }
    }

    /// The counting checks that have the worst state.
    fn worst<'a>(&self, checks: &'a [RolloutCheck]) -> (RolloutState, Vec<&'a RolloutCheck>) {
        let counting = || checks.iter().filter(|check| self.counts(check));
        let state = counting().map(|check| check.state).fold(RolloutState::InForce, Ord::max);
        (state, counting().filter(|check| check.state == state).collect())
    }

    /// The result of the command; `None` while it must keep waiting.
    fn outcome(
        &self,
        checks: &[RolloutCheck],
        waited: Duration,
        is_timed_out: bool,
    ) -> Option<Result<(), CommandFailure>> {
        let (state, worst) = self.worst(checks);
        let with_cause =
            |cause| Vec::from_iter(worst.iter().copied().filter(|check| check.pending_cause == Some(cause)));
        let missing =
            worst.iter().find_map(|check| missing_object(check, waited)).filter(|_| !self.allow_missing);
        let unchecked = with_cause(PendingCause::CannotCheck);
        Some(Err(match state {
            RolloutState::InForce | RolloutState::Overridden => return Some(Ok(())),
            RolloutState::Rejected => CommandFailure::Refused(name_checks(&worst)),
            RolloutState::Pending if !unchecked.is_empty() => CommandFailure::Unhealthy(format!(
                "{}. Upgrade, or wait for the other objects with --allow-unchecked",
                name_checks(&unchecked)
            )),
            RolloutState::Pending if is_timed_out => {
                let is_applied = with_cause(PendingCause::NotEnforced).len() == worst.len();
                let advice = if is_applied { ". To accept that, add --allow-unenforced" } else { "" };
                CommandFailure::Unhealthy(format!("timed out waiting for {}{advice}", name_checks(&worst)))
            }
            RolloutState::Pending => missing?,
        }))
    }
}

/// Polls the servers until everything is in force.
///
/// # Errors
/// Fails, after printing, if an object is missing, is rejected or cannot be checked, or the timeout expires. Also fails if the
/// request is invalid.
pub async fn run(client: &StatusClient, args: &WaitArgs, format: OutputFormat) -> Result<()> {
    let manifests = (!args.file.is_empty()).then(|| WaitManifests::read(&args.file)).transpose()?;
    let mut since_05 = Vec::from_iter(args.objects.iter().filter(|name| is_since_05(name)).cloned());
    since_05.extend(manifests.iter().flat_map(|manifests| manifests.since_05.iter().cloned()));
    let request = RolloutRequest {
        objects: args.objects.clone(),
        generation: args.generation,
        manifests: manifests.map(|manifests| manifests.text),
        revision: args.revision.map(|revision| revision.to_string()),
        cluster: args.cluster.as_ref().map(ToString::to_string),
        ignore_clusters: args.ignore_cluster.iter().map(ToString::to_string).collect(),
    };
    let (begin, [mut pause, longest_pause], mut shown) = (Instant::now(), POLL_INTERVAL, String::new());
    loop {
        let waited = begin.elapsed();
        let result = client.rollout(&request).await;
        let left = args.timeout.saturating_sub(begin.elapsed());
        let progress = match result {
            Ok(mut rollout) => {
                if rollout.skipped.is_none() && !since_05.is_empty() {
                    rollout.checks.extend(unchecked_by_old_servers(&since_05));
                    rollout.state = rollout.state.max(RolloutState::Pending);
                }
                if left.is_zero() {
                    reject_differing_copies(&mut rollout);
                }
                if let Some(outcome) = args.outcome(&rollout.checks, waited, left.is_zero()) {
                    output::print(format, &rollout, text)?;
                    return Ok(outcome?);
                }
                name_checks(&args.worst(&rollout.checks).1)
            }
            Err(error) if !left.is_zero() && super::status::is_transient(&error) => {
                format!("the servers: {error}")
            }
            Err(error) => return Err(explain_refusal(client, error, &since_05).await),
        };
        if progress != shown && begin.elapsed() >= PROGRESS_DELAY {
            print_progress(&format!("waiting for {progress}"));
            shown = progress;
        }
        sleep(pause.min(left)).await;
        pause = longest_pause.min(pause * 2);
    }
}

/// Ends the wait for the owners: a copy that still differs from theirs is rejected.
fn reject_differing_copies(rollout: &mut Rollout) {
    for check in rollout.checks.iter_mut().filter(|check| check.awaited_owner.is_some()) {
        (check.state, rollout.state) = (RolloutState::Rejected, RolloutState::Rejected);
    }
}

/// Whether `KIND/NAMESPACE/NAME` has a kind that servers before 0.5 cannot check.
fn is_since_05(name: &str) -> bool {
    let written = name.split('/').next().unwrap_or_default();
    let kind = checked_kinds().find(|kind| kind.name().eq_ignore_ascii_case(written));
    kind.and_then(RolloutSupport::of) == Some(RolloutSupport::Since05)
}

fn unchecked_by_old_servers(subjects: &[String]) -> Vec<RolloutCheck> {
    let check = |subject: &String| RolloutCheck {
        pending_cause: Some(PendingCause::CannotCheck),
        ..RolloutCheck::pending(subject.clone(), OLD_SERVERS.to_owned())
    };
    subjects.iter().map(check).collect()
}

/// Servers before 0.5 refuse a request that has only later kinds. Their response to a valid request shows their version.
async fn explain_refusal(client: &StatusClient, error: anyhow::Error, since_05: &[String]) -> anyhow::Error {
    let probe =
        RolloutRequest { revision: Some(Revision::default().to_string()), ..RolloutRequest::default() };
    if !since_05.is_empty()
        && matches!(error.downcast_ref(), Some(CommandFailure::Refused(_)))
        && client.rollout(&probe).await.is_ok_and(|rollout| rollout.skipped.is_none())
    {
        let checks = unchecked_by_old_servers(since_05);
        return CommandFailure::Unhealthy(format!("{}; {error}", name_checks(&Vec::from_iter(&checks))))
            .into();
    }
    error
}

/// The failure for an object that does not exist, unless it may have been applied just before the wait began.
fn missing_object(check: &RolloutCheck, waited: Duration) -> Option<CommandFailure> {
    let (grace_period, prefix, advice) = match check.absence? {
        ObjectAbsence::NotFound => (Duration::ZERO, "", "apply it"),
        ObjectAbsence::CrdNotInstalled => {
            (NEW_CRD_GRACE_PERIOD, "", "its CRD is not installed. Install the CRD and apply the object")
        }
        ObjectAbsence::NotInManifests => {
            (NEW_MANIFEST_GRACE_PERIOD, "", "put a valid manifest into the agent's directory")
        }
        ObjectAbsence::GatewayNotFound => {
            (NEW_MANIFEST_GRACE_PERIOD, "the Gateway of ", "correct its parentRefs, apply the Gateway")
        }
    };
    let subject = &check.subject;
    let cluster = check.cluster.as_deref().unwrap_or("any cluster");
    let message = format!(
        "{prefix}{subject} does not exist in {cluster}: {advice}, or wait for it with --allow-missing"
    );
    (waited >= grace_period).then(|| CommandFailure::NotFound(one_line(message)))
}

pub(super) fn name_checks(checks: &[&RolloutCheck]) -> String {
    let name = |check: &&RolloutCheck| {
        let cluster = check.cluster.as_ref().map(|cluster| format!(" in {cluster}")).unwrap_or_default();
        format!("{}{cluster} ({})", check.subject, reason(check))
    };
    name_list(checks.iter().map(name).collect(), MAX_NAMED_CHECKS)
}

fn name_list(mut names: Vec<String>, limit: usize) -> String {
    if names.len() > limit {
        let more = names.drain(limit..).count();
        names.push(format!("and {more} more"));
    }
    one_line(names.join(", "))
}

fn reason(check: &RolloutCheck) -> String {
    let mut proxies: Vec<String> =
        check.lagging.first.iter().map(|p| format!("{}: {}", p.proxy, p.reason)).collect();
    let more = (check.lagging.count as usize).saturating_sub(proxies.len());
    proxies.extend((more > 0).then(|| format!("and {more} more proxies")));
    if proxies.is_empty() { check.reason.clone().unwrap_or_default() } else { proxies.join("; ") }
}

fn text(rollout: &Rollout) -> String {
    let row = |check: &RolloutCheck| {
        let proxies = match (check.state, check.lagging.count) {
            (RolloutState::InForce, _) | (_, 1..) => {
                format!("{}/{}", check.proxies.saturating_sub(check.lagging.count), check.proxies)
            }
            _ => "-".to_owned(),
        };
        let state = super::enum_label(&check.state);
        [check.subject.clone(), or_dash(check.cluster.as_ref()), state, proxies, reason(check)]
    };
    let mut lines =
        vec![output::table(["what", "cluster", "state", "proxies", "why"], rollout.checks.iter().map(row))];
    for check in &rollout.checks {
        let cluster = or_dash(check.cluster.as_ref());
        let warning = |text| one_line(format!("warning: {} in {cluster}: {text}", check.subject));
        lines.extend(check.warnings.iter().map(warning));
    }
    let mut skipped = BTreeMap::<SkipReason, Vec<String>>::new();
    for it in rollout.skipped.iter().flatten() {
        skipped.entry(it.reason).or_default().push(it.subject.clone());
    }
    for (reason, subjects) in skipped {
        // A chart has many objects of other kinds.
        let limit = if reason == SkipReason::OtherKind { MAX_NAMED_CHECKS } else { usize::MAX };
        lines.push(format!("not checked: {} ({reason})", name_list(subjects, limit)));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Args, Command};
    use clap::Parser;

    #[test]
    fn a_copy_that_differs_from_the_owners_is_rejected_only_at_the_timeout() {
        let Command::Wait(args) = Args::parse_from(["sealane", "wait", "httproute/shop/a"]).command else {
            panic!()
        };
        let check = RolloutCheck {
            awaited_owner: Some("west".into()),
            ..RolloutCheck::pending("a".into(), "b".into())
        };
        let freshness = sealane_api::Freshness { revision: "1.9".to_owned(), age_ms: None, leader: None };
        let mut rollout =
            Rollout { freshness, state: RolloutState::Pending, checks: vec![check], skipped: None };
        assert!(args.outcome(&rollout.checks, Duration::ZERO, false).is_none());
        reject_differing_copies(&mut rollout);
        assert!(matches!(
            args.outcome(&rollout.checks, Duration::ZERO, true),
            Some(Err(CommandFailure::Refused(_)))
        ));
    }

    #[test]
    fn what_is_unchecked_or_unenforced_succeeds_only_with_its_flag() {
        let outcome = |flag: &str, cause, is_timed_out| {
            let line = format!("sealane wait accesspolicy/shop/a {flag}");
            let Command::Wait(args) = Args::parse_from(line.split_whitespace()).command else {
                panic!("{line}")
            };
            let check =
                RolloutCheck { pending_cause: Some(cause), ..RolloutCheck::pending("a".into(), "b".into()) };
            args.outcome(&[check], Duration::ZERO, is_timed_out).map(|result| result.is_ok())
        };
        for (flag, unchecked, unenforced, timed_out) in [
            ("", Some(false), None, Some(false)),
            ("--allow-unchecked", Some(true), None, Some(false)),
            ("--allow-unenforced", Some(false), Some(true), Some(true)),
        ] {
            assert_eq!(outcome(flag, PendingCause::CannotCheck, false), unchecked, "{flag}");
            assert_eq!(outcome(flag, PendingCause::NotEnforced, false), unenforced, "{flag}");
            assert_eq!(outcome(flag, PendingCause::NotEnforced, true), timed_out, "{flag}");
        }
        assert_eq!(["accesspolicy/shop/a", "egresspolicy/shop/a"].map(is_since_05), [true, false]);
    }

    #[test]
    fn the_failure_names_the_object_that_is_missing() {
        for (absence, expected) in [
            (ObjectAbsence::NotInManifests, "HTTPRoute shop/a does not exist in east"),
            (ObjectAbsence::GatewayNotFound, "the Gateway of HTTPRoute shop/a does not exist in east"),
        ] {
            let check = RolloutCheck {
                cluster: Some("east".to_owned()),
                absence: Some(absence),
                ..RolloutCheck::pending("HTTPRoute shop/a".to_owned(), String::new())
            };
            assert!(missing_object(&check, Duration::ZERO).is_none());
            let message = missing_object(&check, NEW_MANIFEST_GRACE_PERIOD).unwrap().to_string();
            assert!(message.starts_with(expected), "{message}");
        }
    }
}
