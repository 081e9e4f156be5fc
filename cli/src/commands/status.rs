//! `sealane status`: the problems, worst first, and then an overview of servers and clusters.

use super::connections;
use super::token::parse_positive_duration;
use super::watch::WatchArgs;
use anyhow::{Result, bail};
use clap::{Args, ValueEnum};
use futures::stream::{FuturesUnordered, StreamExt};
use sealane_api::connections::Connections;
use sealane_api::{Freshness, Server, ServerRole, Servers, Severity, Status};
use sealane_client::credentials::ServerAddress;
use sealane_client::exit::CommandFailure;
use sealane_client::output::{self, OutputFormat, ago, or_dash};
use sealane_client::problems::ProblemReport;
use sealane_client::rest::{NO_RESPONSE_HINT, StatusClient};
use sealane_core::text::one_line;
use sealane_trust::clock;
use serde::Serialize;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The minimum and maximum timeout for the extra status query to the leader. Between these bounds, the timeout is four times
/// the response time of the first server queried.
const LEADER_TIMEOUT: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(3)];
/// The poll interval of `--wait`.
const WAIT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `sealane status`.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct StatusArgs {
    /// Wait until there are no problems, for at most this time [default: 5m]. The exit code then tells whether any remain.
    #[arg(
        long,
        value_name = "TIME",
        num_args = 0..=1,
        default_missing_value = "5m",
        value_parser = parse_positive_duration,
        conflicts_with = "watch"
    )]
    pub wait: Option<Duration>,
    /// Exit with code 7 if there is a problem of this severity or worse. With --wait, wait only for these.
    #[arg(long, value_enum, value_name = "SEVERITY", conflicts_with = "watch")]
    pub fail_on: Option<FailOn>,
    /// The watch options.
    #[command(flatten)]
    pub watch: WatchArgs,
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
    fn from(min: FailOn) -> Self {
        match min {
            FailOn::Warning => Severity::Warning,
            FailOn::Error => Severity::Error,
        }
    }
}

#[derive(Debug, Serialize)]
struct StatusOverview {
    status: Status,
    servers: Vec<Server>,
    /// The federation's problems; absent if the servers did not report them.
    #[serde(flatten)]
    found: Option<ProblemReport>,
    /// The open connections to each cluster; absent if the servers did not report them.
    #[serde(skip_serializing_if = "Option::is_none")]
    open_connections: Option<Connections>,
}

/// Shows problems, servers, leader and clusters, and saves the servers' addresses.
///
/// # Errors
/// Fails if no server responds. With `--wait` or `--fail-on`, also fails after printing if there are problems.
pub async fn run(mut client: StatusClient, args: StatusArgs, format: OutputFormat) -> Result<()> {
    let worst = args.fail_on.map(Severity::from).or(args.wait.map(|_| Severity::Warning));
    let begin = Instant::now();
    let overview = loop {
        let waits = args.wait.is_some_and(|wait| begin.elapsed() < wait);
        match StatusOverview::fetch(&mut client, worst.is_some()).await {
            Ok(overview)
                if !waits || (overview.verdict(worst).is_none() && overview.status.waiting_agents == 0) =>
            {
                break overview;
            }
            Ok(_) => {}
            Err(error) if waits && is_transient(&error) => {}
            Err(error) => return Err(with_advice(error)),
        }
        sleep(WAIT_POLL_INTERVAL).await;
    };
    output::print(format, &overview, text)?;
    overview.verdict(worst).map_or(Ok(()), |failure| Err(failure.into()))
}

/// Whether the error is transient, so that a retry may succeed: the servers are unreachable or busy.
pub(super) fn is_transient(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(CommandFailure::Unreachable { .. } | CommandFailure::Busy(_)))
}

/// Adds advice to the error if no server responded.
fn with_advice(mut error: anyhow::Error) -> anyhow::Error {
    if let Some(CommandFailure::Unreachable { message, unknown_issuer, all_responded: false }) =
        error.downcast_mut()
    {
        *message = match *unknown_issuer {
            true => format!("{message}. If the federation's root was replaced, create a new context"),
            false => format!("{message}: {NO_RESPONSE_HINT}"),
        };
    }
    error
}

impl StatusOverview {
    /// Fetches the status overview, from the leader if it responds. With `needs_problems`, fails if the list of problems is
    /// unavailable.
    async fn fetch(client: &mut StatusClient, needs_problems: bool) -> Result<Self> {
        // Request the server list first, because it returns at once. A status request can take half a second, because the
        // server waits for unresponsive peers.
        let answer = client.servers().await?;
        let (responder, took) = client.last_responder().unzip();
        let [min, max] = LEADER_TIMEOUT;
        let leader_timeout = (took.unwrap_or_default() * 4).clamp(min, max);
        client.update_members(&answer).await;
        let Servers { freshness, servers } = answer;
        let client = &*client;

        let (has_leader, leader) =
            (freshness.leader.is_some(), leader_elsewhere(&servers, responder.as_ref()));
        // If the responding server knows no leader, query all servers: it may be partitioned, and another server may know
        // the leader.
        let others = match has_leader {
            true => leader.iter().map(|(_, leader)| leader.clone()).collect(),
            false => client.context().servers().to_vec(),
        };
        let (status, better, mut problems_result, open) = tokio::join!(
            client.status(),
            first_with_leader(client, others, leader_timeout),
            client.problems(),
            connections::fetch(client, "by=cluster")
        );
        let mut overview = StatusOverview { status: status?, servers, found: None, open_connections: None };
        match (better, leader) {
            (Some((other, better)), _) => {
                overview = better;
                if !has_leader {
                    problems_result = other.problems().await;
                }
            }
            (None, Some((id, leader))) if id != overview.status.server => {
                overview.status.warnings.push(format!(
                    "the leader is not responding at {}, so server reachability is unknown",
                    leader.status
                ))
            }
            (None, _) => {}
        }
        match problems_result {
            Ok(None) if needs_problems => bail!(
                "the servers are of a version without problem detection: upgrade them, or omit --wait and \
                 --fail-on"
            ),
            Ok(found) => overview.found = found,
            Err(error) if needs_problems => return Err(error),
            Err(error) => {
                overview
                    .status
                    .warnings
                    .push(format!("cannot get the list of problems from the servers: {error:#}"));
            }
        }
        match open {
            Ok(open) => overview.open_connections = open,
            Err(error) => overview
                .status
                .warnings
                .push(format!("cannot get the open connections from the servers: {error:#}")),
        }
        overview.status.warnings.extend(client.context().expiry_warning());
        Ok(overview)
    }

    /// The error that `sealane status` exits with, if any problem is at least this severe.
    fn verdict(&self, worst: Option<Severity>) -> Option<CommandFailure> {
        let count = self.found.as_ref()?.count(worst?);
        let noun = if count == 1 { "problem" } else { "problems" };
        (count > 0).then(|| CommandFailure::Unhealthy(format!("the federation has {count} {noun}")))
    }
}

/// The raft leader's id and address; `None` if no leader is known, or the leader is the server that responded.
fn leader_elsewhere(servers: &[Server], responder: Option<&ServerAddress>) -> Option<(u64, ServerAddress)> {
    let leader = servers.iter().find(|s| s.role == ServerRole::Leader)?;
    Some((leader.id, ServerAddress::of(leader).filter(|reach| Some(reach) != responder)?))
}

/// The first of these servers that responds and knows a leader, with its overview.
async fn first_with_leader(
    client: &StatusClient,
    servers: Vec<ServerAddress>,
    leader_timeout: Duration,
) -> Option<(StatusClient, StatusOverview)> {
    let requests = servers.into_iter().map(|server| async move {
        let client = client.clone().at(server);
        let Servers { freshness, servers } = timeout(leader_timeout, client.servers()).await.ok()?.ok()?;
        freshness.leader?;
        // Use the maximum timeout: this server just responded, but its status request may wait for an unresponsive peer.
        let status = timeout(LEADER_TIMEOUT[1], client.status()).await.ok()?.ok()?;
        Some((client, StatusOverview { status, servers, found: None, open_connections: None }))
    });
    let mut requests: FuturesUnordered<_> = requests.collect();
    while let Some(problems_result) = requests.next().await {
        if problems_result.is_some() {
            return problems_result;
        }
    }
    None
}

fn text(StatusOverview { status, servers, found, open_connections }: &StatusOverview) -> String {
    let problems = found.as_ref().map(|found| found.text(clock::now())).unwrap_or_default();
    let count = |(standing, all): (&String, &u32)| match (standing.as_str(), status.silent_clusters) {
        ("live", silent @ 1..) => format!("{} live, {silent} silent", all.saturating_sub(silent)),
        _ => format!("{all} {standing}"),
    };
    let clusters: Vec<String> = status.clusters.iter().map(count).collect();
    let agents = match status.waiting_agents {
        0 => String::new(),
        waiting => format!("agents      {waiting} waiting for the servers\n"),
    };
    let drains = status.drains.iter().map(|(name, drain)| one_line(format!("{name} is {}", drain.summary())));
    let drains: String = drains.map(|line| format!("drain       {line}\n")).collect();
    let open = open_connections.as_ref().and_then(connections::summary);
    let open = open.map(|open| format!("connections {open}\n")).unwrap_or_default();
    let rows = servers.iter().map(|s| {
        [
            s.id.to_string(),
            or_dash(s.address.as_ref()),
            super::enum_label(&s.role),
            if s.voter { "yes" } else { "no" }.to_owned(),
            or_dash(s.matched),
            s.reachable.map_or("-", |r| if r { "yes" } else { "no" }).to_owned(),
        ]
    });
    let mut text = format!(
        "{problems}federation  {} ({})\nrevision    {}\nclusters    {}\n{drains}{agents}services    {}\n{open}\n{}",
        status.federation,
        status.trust_domain,
        freshness(&status.freshness),
        if clusters.is_empty() { "none".to_owned() } else { clusters.join(", ") },
        status.services,
        output::table(["server", "address", "role", "voter", "persisted index", "reachable"], rows)
    );
    if !status.foreign_meshes.is_empty() {
        text.push_str(&format!("\n\n{}", super::mesh::table(&status.foreign_meshes)));
    }
    for warning in &status.warnings {
        text.push_str("\nwarning: ");
        text.push_str(&one_line(warning.clone()));
    }
    text
}

/// The revision, with a warning if it may be stale.
pub(super) fn freshness(freshness: &Freshness) -> String {
    let staleness = match (freshness.leader, freshness.age_ms) {
        (None, _) => " (there is no leader: writes fail, and this data may be stale)".to_owned(),
        (_, Some(age)) if age > 5_000 => format!(" ({} old)", ago(Duration::from_millis(age))),
        _ => String::new(),
    };
    format!("{}{staleness}", freshness.revision)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_api::{Problem, ProblemSubject};

    fn overview(severity: Option<Severity>) -> StatusOverview {
        let subject = ProblemSubject { kind: "cluster".to_owned(), name: "west".to_owned(), cluster: None };
        let problem = |severity| Problem {
            code: "cluster-gone".to_owned(),
            severity,
            subject: subject.clone(),
            since: None,
            affects: String::new(),
            message: "west is gone".to_owned(),
            next_step: "start it".to_owned(),
            affected_services: Vec::new(),
            last_change: None,
            docs: String::new(),
        };
        let problems = severity.map(problem).into_iter().collect();
        let status = serde_json::json!({
            "revision": "1.7", "age_ms": 1, "leader": 1, "federation": "f", "trust_domain": "t", "version": "1",
            "server": 1, "role": "leader", "term": 1, "applied": 1, "commit": 1, "suspected_self": false,
            "servers": 1, "clusters": {}, "services": 0, "warnings": [], "problems": [],
        });
        let status = serde_json::from_value(status).unwrap();
        StatusOverview {
            status,
            servers: Vec::new(),
            open_connections: None,
            found: Some(ProblemReport { problems, unanswered: Vec::new() }),
        }
    }

    #[test]
    fn waiting_agents_have_a_line() {
        let mut overview = overview(None);
        assert!(!text(&overview).contains("waiting"));
        overview.status.waiting_agents = 3;
        assert!(text(&overview).contains("\nagents      3 waiting for the servers\nservices "));
    }

    #[test]
    fn a_drain_has_a_line_and_is_no_problem() {
        let mut overview = overview(None);
        let drain =
            sealane_api::Drain { since: "T1".to_owned(), reason: "upgrade".to_owned(), ..Default::default() };
        overview.status.drains.insert("west".to_owned(), drain);
        assert!(
            text(&overview)
                .contains("\ndrain       west is drained since T1; reason: \"upgrade\"\nservices ")
        );
        assert!(overview.verdict(Some(Severity::Warning)).is_none());
    }

    #[test]
    fn problems_come_first_and_other_output_stays() {
        let bad = text(&overview(Some(Severity::Error)));
        assert!(bad.starts_with("error: cluster west: cluster-gone\n  west is gone\n"), "{bad}");
        assert!(bad.contains("\n\nfederation  f (t)\nrevision    1.7\n"), "{bad}");
        let json = serde_json::to_value(overview(Some(Severity::Error))).unwrap();
        assert_eq!(json["problems"][0]["subject"]["name"], "west");
        let older = StatusOverview { found: None, ..overview(None) };
        assert!(text(&older).starts_with("federation  f (t)\n"));
        assert_eq!(serde_json::to_value(&older).unwrap().get("problems"), None);
    }

    #[test]
    fn unreachable_servers_error_has_advice() {
        let silent = with_advice(CommandFailure::unreachable("10.0.0.1:7444 (refused)".to_owned()).into());
        assert_eq!(silent.to_string(), format!("10.0.0.1:7444 (refused): {NO_RESPONSE_HINT}"));
        assert!(is_transient(&silent), "it keeps its exit code");
        let starting = CommandFailure::Unreachable {
            message: "a".to_owned(),
            unknown_issuer: false,
            all_responded: true,
        };
        assert_eq!(with_advice(starting.into()).to_string(), "a");
        let untrusted = CommandFailure::Unreachable {
            message: "a".to_owned(),
            unknown_issuer: true,
            all_responded: false,
        };
        assert!(with_advice(untrusted.into()).to_string().ends_with("create a new context"));
        assert_eq!(with_advice(CommandFailure::Refused("no".to_owned()).into()).to_string(), "refused: no");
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
        let [one, two] = servers.each_ref().map(|server| ServerAddress::of(server).unwrap());
        assert_eq!(leader_elsewhere(&servers, Some(&one)), Some((2, two.clone())));
        assert_eq!(leader_elsewhere(&servers, Some(&two)), None);
        assert_eq!(leader_elsewhere(&servers[..1], Some(&one)), None, "there is no leader");
    }

    #[test]
    fn exit_code_reflects_problems_only_on_request() {
        let fails = |found, worst| overview(found).verdict(worst).is_some();
        let (warning, error) = (Some(Severity::Warning), Some(Severity::Error));
        assert!(!fails(error, None) && !fails(None, warning) && !fails(warning, error));
        assert!(fails(warning, warning) && fails(error, warning) && fails(error, error));
        assert!(!fails(Some(Severity::Notice), warning));
    }
}
