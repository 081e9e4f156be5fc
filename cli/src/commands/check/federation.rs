//! `sealane check`: the health of servers, clusters, services and certificates. The data comes from the servers, and its
//! evaluation is pure.

use super::report::{Check, Group, Outcome};
use futures::future::join_all;
use sealane_api::{Cluster, Problem, Severity, Standing, Status};
use sealane_client::problems::Problems;
use sealane_client::rest::{SILENT, StatusClient};
use sealane_core::diagnostics::problem::Code;
use sealane_core::time::Millis;
use sealane_runtime::grpc::time_of;
use sealane_trust::clock;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;

/// The timeout for one server.
const PATIENCE: Duration = Duration::from_secs(5);
/// The tolerated clock skew. Synchronized clocks differ by less, including the network delay.
const CLOCK_OFF_MS: u64 = 10_000;

/// The servers' responses.
struct Said {
    /// The status of each server, by address.
    servers: Vec<(String, Result<Status, String>)>,
    /// One server's time, and the local time at that moment.
    time: Option<(Millis, Millis)>,
    clusters: Result<Vec<Cluster>, String>,
    /// `None` from servers too old to report problems.
    problems: Result<Option<Problems>, String>,
}

impl Said {
    /// All problems that the servers reported.
    fn found(&self) -> impl Iterator<Item = &Problem> {
        self.problems.iter().flatten().flat_map(|found| &found.problems)
    }
}

/// Queries all servers, and evaluates the responses.
pub(super) async fn groups(client: &StatusClient) -> Vec<Group> {
    let time = time(client).await;
    if let Err(error) = client.context().check_expiry() {
        let mut checks = vec![Check::failed(format!("{error:#}"), "")];
        checks.extend(compared(time));
        return vec![Group { name: "certificates", checks }];
    }
    let each = client.context().required_servers().into_iter().map(|server| async move {
        let asked = client.clone().at(server.clone());
        let answer = match timeout(PATIENCE, asked.status()).await {
            Ok(answer) => answer.map_err(|error| format!("{error:#}")),
            Err(_) => Err(format!("no answer within {} s", PATIENCE.as_secs())),
        };
        (server.status.clone(), answer)
    });
    let (servers, clusters, problems) = tokio::join!(join_all(each), client.clusters(), client.problems());
    let clusters = clusters.map(|all| all.clusters).map_err(|error| format!("{error:#}"));
    let problems = problems.map_err(|error| format!("{error:#}"));
    let said = Said { servers, time, clusters, problems };
    judge(&said, client.context().ends_soon())
}

/// The time of the first server that responds, and the local time.
async fn time(client: &StatusClient) -> Option<(Millis, Millis)> {
    let context = client.context();
    for server in context.servers() {
        if let Ok(Ok(theirs)) = timeout(PATIENCE, time_of(&server.grpc, context.tls_for_time())).await {
            return Some((theirs, clock::now()));
        }
    }
    None
}

/// Compares the local clock with a server's, if one responded.
fn compared(time: Option<(Millis, Millis)>) -> Option<Check> {
    let (theirs, ours) = time?;
    let off = theirs.0.abs_diff(ours.0);
    Some(if off <= CLOCK_OFF_MS {
        Check::passed("the clock of this machine is in sync with the servers")
    } else {
        let way = if ours > theirs { "ahead of" } else { "behind" };
        Check::failed(
            format!("the clock of this machine is {} s {way} that of a server", off / 1_000),
            "synchronize the wrong clock by NTP, or certificates will appear invalid",
        )
    })
}

fn judge(said: &Said, own_ends: Option<String>) -> Vec<Group> {
    let found = |name: &str| {
        said.found().filter(|problem| group_of(problem) == name).map(problem).collect::<Vec<Check>>()
    };
    let mut servers = servers(said);
    servers.extend(found("servers"));
    let mut groups = vec![Group { name: "servers", checks: servers }];
    if said.servers.iter().all(|(_, answer)| answer.is_err()) {
        return groups;
    }
    let mut clusters = clusters(said);
    clusters.extend(found("clusters"));
    let has_failed = clusters.iter().any(|check| check.result == Outcome::Failed);
    groups.push(Group { name: "clusters", checks: clusters });
    if matches!(said.problems, Ok(Some(_))) {
        let mut services = found("services");
        if services.is_empty() && has_failed {
            services.push(Check::warning(
                "no service has a problem of its own, but the cluster failures may affect services",
                "`sealane status` lists the affected services",
            ));
        } else if services.is_empty() {
            services.push(Check::passed("no service has a problem"));
        }
        groups.push(Group { name: "services", checks: services });
    }
    let mut certificates = match own_ends {
        Some(warning) => vec![Check::warning(warning, "")],
        None => vec![Check::passed("your own certificate is valid")],
    };
    certificates.extend(agents(said));
    certificates.extend(found("certificates"));
    groups.push(Group { name: "certificates", checks: certificates });
    groups
}

/// The check group of a problem.
fn group_of(problem: &Problem) -> &'static str {
    if problem.code.contains("certificate") || problem.code.ends_with("-expiring") {
        return "certificates";
    }
    match problem.subject.kind.as_str() {
        "cluster" | "pod" => "clusters",
        "service" => "services",
        "administrator" => "certificates",
        _ => "servers",
    }
}

fn problem(problem: &Problem) -> Check {
    let result = match problem.severity {
        Severity::Notice | Severity::Warning => Outcome::Warning,
        Severity::Error => Outcome::Failed,
    };
    let found = format!("{}: {}", problem.subject, problem.message);
    // A newer server may report problem codes that this CLI cannot explain.
    let more = match Code::named(&problem.code) {
        Some(code) => format!(" (more: `sealane problem {code}`)"),
        None if problem.docs.is_empty() => String::new(),
        None => format!(" (more: {})", problem.docs),
    };
    Check::of(result, found, format!("{}{more}", problem.next_step))
}

fn servers(said: &Said) -> Vec<Check> {
    let silent = said.servers.iter().filter_map(|(at, answer)| Some((at, answer.as_ref().err()?)));
    let mut checks: Vec<Check> = silent
        .map(|(at, why)| Check::failed(format!("the server at {at} does not answer: {why}"), SILENT))
        .collect();
    let answers: Vec<&Status> = said.servers.iter().filter_map(|(_, answer)| answer.as_ref().ok()).collect();
    if checks.is_empty() {
        checks.push(Check::passed(format!("all servers respond: {}", answers.len())));
    }
    checks.extend(compared(said.time));
    let Some(first) = answers.first() else { return checks };
    checks.push(match answers.iter().find_map(|status| status.freshness.leader) {
        Some(leader) => Check::passed(format!("server {leader} is the leader, so there is a quorum")),
        None => Check::failed(
            "there is no leader, so nothing can be changed",
            "a majority of the servers must run and reach each other: their logs name the unreachable ones",
        ),
    });
    let versions: BTreeSet<&str> = answers.iter().map(|status| status.version.as_str()).collect();
    if versions.len() > 1 {
        let versions = versions.into_iter().collect::<Vec<_>>().join(", ");
        let hint = "`sealane upgrade --check` shows what to upgrade next";
        checks.push(Check::warning(format!("the servers run different versions: {versions}"), hint));
    }
    match &said.problems {
        // Servers that report problems include these warnings in them.
        Ok(Some(_)) => {}
        Ok(None) => checks.extend(first.warnings.iter().map(|warning| Check::warning(warning.clone(), ""))),
        Err(why) => {
            checks.push(Check::failed(format!("cannot get the list of problems from the servers: {why}"), ""))
        }
    }
    checks
}

fn clusters(said: &Said) -> Vec<Check> {
    let clusters = match &said.clusters {
        Ok(clusters) => clusters,
        Err(why) => {
            return vec![Check::failed(
                format!("cannot get the list of clusters from the servers: {why}"),
                "",
            )];
        }
    };
    if clusters.is_empty() {
        return vec![Check::warning(
            "no cluster has joined",
            "`sealane cluster add --help` shows how to add one",
        )];
    }
    let named = |cluster: &Cluster| {
        said.found().any(|problem| problem.subject.kind == "cluster" && problem.subject.name == cluster.name)
    };
    let away: Vec<&Cluster> = clusters.iter().filter(|cluster| cluster.standing != Standing::Live).collect();
    let connected = clusters.len() - away.len();
    let mut checks = vec![Check::of(
        if away.is_empty() { Outcome::Passed } else { Outcome::Warning },
        format!("connected agents: {connected} of {}", clusters.len()),
        "",
    )];
    checks.extend(away.into_iter().filter(|cluster| !named(cluster)).map(|cluster| {
        let name = &cluster.name;
        match cluster.standing {
            Standing::Joining => Check::warning(
                format!("{name} has joined, but its agent has never connected"),
                "check the log of its agent",
            ),
            _ => Check::failed(
                format!("the servers get no heartbeat from the agent of {name}"),
                format!("check that it runs and reaches the servers; `sealane clusters {name}` shows more"),
            ),
        }
    }));
    checks
}

/// Checks the agents' certificates.
fn agents(said: &Said) -> Vec<Check> {
    let Ok(clusters) = &said.clusters else { return Vec::new() };
    let expired: Vec<&str> =
        clusters.iter().filter(|cluster| cluster.certificate_expired).map(|c| c.name.as_str()).collect();
    if !expired.is_empty() {
        let hint = "an agent renews its certificate when it reaches the servers; after 30 days it needs a new join token";
        return vec![Check::failed(
            format!("the agent certificates of these clusters have expired: {}", expired.join(", ")),
            hint,
        )];
    }
    // UTC timestamps sort as text.
    let first = clusters.iter().min_by_key(|cluster| &cluster.certificate_not_after);
    let valid = first.map(|cluster| {
        let (name, end) = (&cluster.name, &cluster.certificate_not_after);
        Check::passed(format!(
            "the agents' certificates are valid; the first to expire is that of {name}, at {end}"
        ))
    });
    valid.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_api::ProblemSubject;
    use serde_json::json;

    fn status(leader: Option<u64>, version: &str) -> Status {
        let status = json!({
            "revision": "1.7", "age_ms": 1, "leader": leader, "federation": "f", "trust_domain": "t",
            "version": version, "server": 1, "role": "leader", "term": 1, "applied": 1, "commit": 1,
            "suspected_self": false, "servers": 1, "clusters": {}, "services": 0, "warnings": ["a warning"],
            "problems": [],
        });
        serde_json::from_value(status).unwrap()
    }

    fn said(servers: Vec<Result<Status, String>>, problems: Option<Vec<Problem>>) -> Said {
        let problems = Ok(problems.map(|problems| Problems { problems, unanswered: Vec::new() }));
        let servers =
            servers.into_iter().enumerate().map(|(n, answer)| (format!("s{n}:7444"), answer)).collect();
        Said { servers, time: None, clusters: Ok(Vec::new()), problems }
    }

    fn names(groups: &[Group]) -> Vec<&'static str> {
        groups.iter().map(|group| group.name).collect()
    }

    fn found(groups: &[Group], name: &str) -> Vec<(Outcome, String)> {
        let group = groups.iter().find(|group| group.name == name).unwrap();
        group.checks.iter().map(|check| (check.result, check.found.clone())).collect()
    }

    #[test]
    fn a_problem_stands_in_the_group_of_what_has_it() {
        let problem = |code: &str, kind: &str, severity| Problem {
            code: code.to_owned(),
            severity,
            subject: ProblemSubject { kind: kind.to_owned(), name: "west".to_owned(), cluster: None },
            since: None,
            affects: String::new(),
            message: code.to_owned(),
            next_step: "start it".to_owned(),
            docs: String::new(),
        };
        let problems = vec![
            problem("cluster-gone", "cluster", Severity::Error),
            problem("certificate-expiring", "server", Severity::Warning),
            problem("no-endpoints", "service", Severity::Notice),
        ];
        let groups = judge(&said(vec![Ok(status(Some(1), "1"))], Some(problems)), None);
        assert_eq!(names(&groups), ["servers", "clusters", "services", "certificates"]);
        let has = |group, result, text: &str| found(&groups, group).contains(&(result, text.to_owned()));
        assert!(has("clusters", Outcome::Failed, "cluster west: cluster-gone"));
        assert!(has("certificates", Outcome::Warning, "server west: certificate-expiring"));
        assert!(has("services", Outcome::Warning, "service west: no-endpoints"));
        assert!(found(&groups, "servers").iter().all(|(result, _)| *result == Outcome::Passed));
        let hint = groups[1]
            .checks
            .iter()
            .find_map(|check| check.hint.as_deref().filter(|h| h.starts_with("start")));
        assert_eq!(hint, Some("start it (more: `sealane problem cluster-gone`)"));
    }

    #[test]
    fn services_do_not_pass_while_a_cluster_fails() {
        let services = |clusters| {
            let said = Said { clusters, ..said(vec![Ok(status(Some(1), "1"))], Some(Vec::new())) };
            found(&judge(&said, None), "services")[0].0
        };
        assert_eq!(
            [services(Ok(Vec::new())), services(Err("busy".to_owned()))],
            [Outcome::Passed, Outcome::Warning]
        );
    }

    #[test]
    fn nothing_passes_where_nobody_says_what_is_wrong() {
        let said = Said { problems: Err("busy".to_owned()), ..said(vec![Ok(status(Some(1), "1"))], None) };
        let found = found(&judge(&said, None), "servers");
        assert!(found.contains(&(
            Outcome::Failed,
            "cannot get the list of problems from the servers: busy".to_owned()
        )));
    }

    #[test]
    fn servers_that_are_silent_or_cut_off_are_named() {
        let all = judge(&said(vec![Err("refused".to_owned())], None), None);
        assert_eq!(names(&all), ["servers"]);
        assert_eq!(found(&all, "servers").len(), 1);
        let some = vec![Ok(status(None, "1")), Err("refused".to_owned()), Ok(status(None, "2"))];
        let found = found(&judge(&said(some, None), None), "servers");
        let begins =
            |result, text: &str| found.iter().any(|(r, found)| *r == result && found.starts_with(text));
        assert!(begins(Outcome::Failed, "the server at s1:7444 does not answer"));
        assert!(begins(Outcome::Failed, "there is no leader"));
        assert!(begins(Outcome::Warning, "the servers run different versions: 1, 2"));
        assert!(begins(Outcome::Warning, "a warning"), "older servers say it so");
    }

    #[test]
    fn the_clock_here_is_compared() {
        let off = |ours| compared(Some((Millis(100_000), Millis(ours)))).unwrap();
        assert_eq!(off(109_000).result, Outcome::Passed);
        assert!(off(160_000).found.contains("60 s ahead of that of a server"));
        assert!(off(40_000).found.contains("60 s behind that of a server"));
    }
}
