//! `sealane status`: the problems, worst first, and then an overview of servers and clusters.

use super::token::span;
use super::watch::Watch;
use anyhow::{Result, bail};
use clap::{Args, ValueEnum};
use futures::stream::{FuturesUnordered, StreamExt};
use sealane_api::{Freshness, Server, ServerRole, Servers, Severity, Status};
use sealane_client::credentials::Reach;
use sealane_client::exit::Failure;
use sealane_client::output::{self, Format, ago, or_dash};
use sealane_client::problems::Problems;
use sealane_client::rest::{SILENT, StatusClient};
use sealane_core::text::one_line;
use sealane_trust::clock;
use serde::Serialize;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The minimum and maximum timeout for also querying the leader. Within them it is four times the first server's response
/// time.
const LEADER: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(3)];
/// The poll interval of `--wait`.
const PAUSE: Duration = Duration::from_secs(1);

/// Arguments of `sealane status`.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct StatusArgs {
    /// Wait until there are no problems, for at most this time [default: 5m]. The exit code then tells whether any remain.
    #[arg(
        long,
        value_name = "TIME",
        num_args = 0..=1,
        default_missing_value = "5m",
        value_parser = span,
        conflicts_with = "watch"
    )]
    pub wait: Option<Duration>,
    /// Exit with code 7 if there is a problem of this severity or worse. With --wait, wait only for these.
    #[arg(long, value_enum, value_name = "SEVERITY", conflicts_with = "watch")]
    pub fail_on: Option<FailOn>,
    /// The watch options.
    #[command(flatten)]
    pub watch: Watch,
}

/// The minimum severity of a problem that counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum FailOn {
    /// Something will fail, or has lost its redundancy or protection.
    Warning,
    /// Problems that currently make calls or changes fail.
    Error,
}

impl From<FailOn> for Severity {
    fn from(least: FailOn) -> Self {
        match least {
            FailOn::Warning => Severity::Warning,
            FailOn::Error => Severity::Error,
        }
    }
}

#[derive(Debug, Serialize)]
struct Glance {
    status: Status,
    servers: Vec<Server>,
    /// Absent if the servers did not report problems.
    #[serde(flatten)]
    found: Option<Problems>,
}

/// Shows problems, servers, leader and clusters, and saves the servers' addresses.
///
/// # Errors
/// Fails if no server responds. With `--wait` or `--fail-on`, also fails after printing if there are problems.
pub async fn run(mut client: StatusClient, args: StatusArgs, format: Format) -> Result<()> {
    let worst = args.fail_on.map(Severity::from).or(args.wait.map(|_| Severity::Warning));
    let begin = Instant::now();
    let glance = loop {
        let waits = args.wait.is_some_and(|wait| begin.elapsed() < wait);
        match Glance::now(&mut client, worst.is_some()).await {
            Ok(glance) if !waits || glance.verdict(worst).is_none() => break glance,
            Ok(_) => {}
            Err(error) if waits && may_pass(&error) => {}
            Err(error) => return Err(advised(error)),
        }
        sleep(PAUSE).await;
    };
    output::print(format, &glance, text)?;
    glance.verdict(worst).map_or(Ok(()), |failure| Err(failure.into()))
}

/// Whether the servers may respond to a retry.
fn may_pass(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(Failure::Unreachable(_) | Failure::Busy(_)))
}

/// Adds advice to the error if no server responded.
fn advised(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref() {
        Some(Failure::Unreachable(tried)) => Failure::Unreachable(format!("{tried}: {SILENT}")).into(),
        _ => error,
    }
}

impl Glance {
    /// Fetches the overview from the best-informed server. With `needs_problems`, fails if the problems are unavailable.
    async fn now(client: &mut StatusClient, must_judge: bool) -> Result<Self> {
        // Start with the server list, which returns at once. A status request waits half a second for frozen servers.
        let answer = client.servers().await?;
        let (asked, took) = client.answered().unzip();
        let [least, most] = LEADER;
        let patience = (took.unwrap_or_default() * 4).clamp(least, most);
        client.update_members(&answer).await;
        let Servers { freshness, servers } = answer;
        let client = &*client;

        let (is_led, leader) = (freshness.leader.is_some(), leader_elsewhere(&servers, asked.as_ref()));
        // A partitioned server knows no leader, but another server may.
        let others = match is_led {
            true => leader.iter().map(|(_, leader)| leader.clone()).collect(),
            false => client.context().servers().to_vec(),
        };
        let (status, better, mut told) =
            tokio::join!(client.status(), led(client, others, patience), client.problems());
        let mut glance = Glance { status: status?, servers, found: None };
        match (better, leader) {
            (Some((other, better)), _) => {
                glance = better;
                if !is_led {
                    told = other.problems().await;
                }
            }
            (None, Some((id, leader))) if id != glance.status.server => glance.status.warnings.push(format!(
                "the leader is not responding at {}, so server reachability is unknown",
                leader.status
            )),
            (None, _) => {}
        }
        match told {
            Ok(None) if must_judge => bail!(
                "the servers are of a version without problem detection: upgrade them, or omit --wait and \
                 --fail-on"
            ),
            Ok(found) => glance.found = found,
            Err(error) if must_judge => return Err(error),
            Err(error) => {
                glance
                    .status
                    .warnings
                    .push(format!("cannot get the list of problems from the servers: {error:#}"));
            }
        }
        glance.status.warnings.extend(client.context().ends_soon());
        Ok(glance)
    }

    /// The failure to exit with, if any problem is at least this severe.
    fn verdict(&self, worst: Option<Severity>) -> Option<Failure> {
        let count = self.found.as_ref()?.count(worst?);
        let noun = if count == 1 { "problem" } else { "problems" };
        (count > 0).then(|| Failure::Unwell(format!("the federation has {count} {noun}")))
    }
}

/// The leader with its id, unless it is the server that responded.
fn leader_elsewhere(servers: &[Server], asked: Option<&Reach>) -> Option<(u64, Reach)> {
    let leader = servers.iter().find(|s| s.role == ServerRole::Leader)?;
    Some((leader.id, Reach::of(leader).filter(|reach| Some(reach) != asked)?))
}

/// The first of these servers that responds and knows a leader, with its overview.
async fn led(
    client: &StatusClient,
    servers: Vec<Reach>,
    patience: Duration,
) -> Option<(StatusClient, Glance)> {
    let asked = servers.into_iter().map(|server| async move {
        let client = client.clone().at(server);
        let Servers { freshness, servers } = timeout(patience, client.servers()).await.ok()?.ok()?;
        freshness.leader?;
        // This server is alive, but may be waiting for a frozen one.
        let status = timeout(LEADER[1], client.status()).await.ok()?.ok()?;
        Some((client, Glance { status, servers, found: None }))
    });
    let mut asked: FuturesUnordered<_> = asked.collect();
    while let Some(told) = asked.next().await {
        if told.is_some() {
            return told;
        }
    }
    None
}

fn text(Glance { status, servers, found }: &Glance) -> String {
    let problems = found.as_ref().map(|found| found.text(clock::now())).unwrap_or_default();
    let clusters: Vec<String> =
        status.clusters.iter().map(|(standing, n)| format!("{n} {standing}")).collect();
    let rows = servers.iter().map(|s| {
        [
            s.id.to_string(),
            or_dash(s.address.as_ref()),
            super::word(&s.role),
            if s.voter { "yes" } else { "no" }.to_owned(),
            or_dash(s.matched),
            s.reachable.map_or("-", |r| if r { "yes" } else { "no" }).to_owned(),
        ]
    });
    let mut text = format!(
        "{problems}federation  {} ({})\nrevision    {}\nclusters    {}\nservices    {}\n\n{}",
        status.federation,
        status.trust_domain,
        freshness(&status.freshness),
        if clusters.is_empty() { "none".to_owned() } else { clusters.join(", ") },
        status.services,
        output::table(["server", "address", "role", "voter", "on disk", "reachable"], rows)
    );
    for warning in &status.warnings {
        text.push_str("\nwarning: ");
        text.push_str(&one_line(warning.clone()));
    }
    text
}

/// The revision, with a warning if it may be stale.
pub(super) fn freshness(freshness: &Freshness) -> String {
    let doubt = match (freshness.leader, freshness.age_ms) {
        (None, _) => " (there is no leader: writes fail, and this data may be stale)".to_owned(),
        (_, Some(age)) if age > 5_000 => format!(" ({} old)", ago(Duration::from_millis(age))),
        _ => String::new(),
    };
    format!("{}{doubt}", freshness.revision)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_api::{Problem, ProblemSubject};

    fn glance(severity: Option<Severity>) -> Glance {
        let subject = ProblemSubject { kind: "cluster".to_owned(), name: "west".to_owned(), cluster: None };
        let problem = |severity| Problem {
            code: "cluster-gone".to_owned(),
            severity,
            subject: subject.clone(),
            since: None,
            affects: String::new(),
            message: "west is gone".to_owned(),
            next_step: "start it".to_owned(),
            docs: String::new(),
        };
        let problems = severity.map(problem).into_iter().collect();
        let status = serde_json::json!({
            "revision": "1.7", "age_ms": 1, "leader": 1, "federation": "f", "trust_domain": "t", "version": "1",
            "server": 1, "role": "leader", "term": 1, "applied": 1, "commit": 1, "suspected_self": false,
            "servers": 1, "clusters": {}, "services": 0, "warnings": [], "problems": [],
        });
        let status = serde_json::from_value(status).unwrap();
        Glance { status, servers: Vec::new(), found: Some(Problems { problems, unanswered: Vec::new() }) }
    }

    #[test]
    fn what_is_wrong_comes_first_and_what_was_there_stays() {
        let bad = text(&glance(Some(Severity::Error)));
        assert!(bad.starts_with("error: cluster west: cluster-gone\n  west is gone\n"), "{bad}");
        assert!(bad.contains("\n\nfederation  f (t)\nrevision    1.7\n"), "{bad}");
        let json = serde_json::to_value(glance(Some(Severity::Error))).unwrap();
        assert_eq!(json["problems"][0]["subject"]["name"], "west");
        let older = Glance { found: None, ..glance(None) };
        assert!(text(&older).starts_with("federation  f (t)\n"));
        assert_eq!(serde_json::to_value(&older).unwrap().get("problems"), None);
    }

    #[test]
    fn who_reaches_no_server_is_told_what_to_do() {
        let silent = advised(Failure::Unreachable("10.0.0.1:7444 (refused)".to_owned()).into());
        assert_eq!(silent.to_string(), format!("10.0.0.1:7444 (refused): {SILENT}"));
        assert!(may_pass(&silent), "it keeps its exit code");
        assert_eq!(advised(Failure::Refused("no".to_owned()).into()).to_string(), "refused: no");
    }

    #[test]
    fn the_leader_is_asked_too_unless_it_has_answered_already() {
        let server = |id: u64, role| Server {
            id,
            address: Some(format!("10.0.0.{id}:7443")),
            status_address: Some(format!("10.0.0.{id}:7444")),
            role,
            voter: true,
            matched: None,
            reachable: None,
            last_heard_ms: None,
            snapshot: None,
        };
        let servers = [server(1, ServerRole::Follower), server(2, ServerRole::Leader)];
        let [one, two] = servers.each_ref().map(|server| Reach::of(server).unwrap());
        assert_eq!(leader_elsewhere(&servers, Some(&one)), Some((2, two.clone())));
        assert_eq!(leader_elsewhere(&servers, Some(&two)), None);
        assert_eq!(leader_elsewhere(&servers[..1], Some(&one)), None, "there is no leader");
    }

    #[test]
    fn only_who_asks_for_it_is_told_by_the_exit_code() {
        let fails = |found, worst| glance(found).verdict(worst).is_some();
        let (warning, error) = (Some(Severity::Warning), Some(Severity::Error));
        assert!(!fails(error, None) && !fails(None, warning) && !fails(warning, error));
        assert!(fails(warning, warning) && fails(error, warning) && fails(error, error));
        assert!(!fails(Some(Severity::Notice), warning));
    }
}
