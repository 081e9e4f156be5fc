//! Problems with expired or expiring certificates and tokens, and with proxies that are out of sync with their agent.

use super::calls::{Calls, Told};
use super::context::Scene;
use super::formatting::{joined, list, told};
use super::sidecars::Pods;
use super::{Code, Problem, Severity, Subject};
use crate::diagnostics::summary::{Proxy, ProxyRole, Reason, Side};
use crate::name::ClusterName;
use crate::state::{Cluster, Lease, Token, TokenScope};
use crate::time::{Millis, spoken};
use std::collections::{BTreeMap, BTreeSet};

/// How long a proxy may be disconnected from its agent without an error, because either may just have been replaced.
const AWAY_MS: u64 = 30_000;
/// If more proxies of a cluster have the same problem, it is reported once for the cluster.
const EACH: usize = 3;

const DAY_MS: u64 = 24 * 3_600_000;
/// Warn when a context has this long left. Contexts are valid for 90 days and should have been renewed at half of that.
const ADMINISTRATOR_MS: u64 = 90 * DAY_MS / 4;
const ISSUER_MS: u64 = 90 * DAY_MS;
const ROOT_MS: u64 = 365 * DAY_MS;

/// Finds certificate and proxy problems. `unreached` lists the pods already reported with an unreachable sidecar.
pub(super) fn find<'a>(scene: &Scene<'a>, calls: &mut Calls<'a>, unreached: &Pods<'a>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (cluster, summary, _) in scene.summaries() {
        let has_ended = |proxy: &&Proxy| proxy.not_after != Millis(0) && proxy.not_after <= scene.facts.now;
        let (ended, mut valid): (Vec<&Proxy>, Vec<&Proxy>) = summary.proxies.iter().partition(has_ended);
        valid.retain(|proxy| {
            proxy.lost_ms.is_none() || !unreached.contains(&(&cluster.name, proxy.pod.as_str()))
        });
        problems.extend(expired(scene, calls, cluster, &ended));
        problems.extend(outdated(scene, cluster, &valid));
    }
    problems.extend(scene.clusters().filter_map(|cluster| agent(scene, cluster)));
    problems.extend(roots(scene));
    problems.extend(servers(scene));
    problems.extend(tokens(scene));
    problems.extend(administrator(scene));
    problems
}

/// Describes the expiry of a certificate that has expired or has less than `left` milliseconds to go.
fn ends(scene: &Scene<'_>, end: Millis, left: u64) -> Option<String> {
    let now = scene.facts.now;
    match end.since(now) {
        _ if end == Millis(0) => None,
        0 => Some(format!("expired {} ago", spoken(now.since(end) / 1_000))),
        ms if ms < left => Some(format!("expires in {}", spoken(ms / 1_000))),
        _ => None,
    }
}

/// The severity for a certificate that expires at `end`.
fn severity(scene: &Scene<'_>, end: Millis) -> Severity {
    if end <= scene.facts.now { Severity::Error } else { Severity::Warning }
}

/// Names a proxy for users.
fn named(cluster: &ClusterName, proxy: &Proxy) -> String {
    let pod = told(&proxy.pod);
    match proxy.role {
        ProxyRole::Sidecar => format!("the sidecar of {pod} in {cluster}"),
        ProxyRole::Gateway => format!("the gateway {pod} of {cluster}"),
        ProxyRole::Node => format!("the proxy of node {pod} in {cluster}"),
    }
}

/// Returns one problem subject per proxy, or the cluster as the only subject if there are many proxies.
fn subjects<'a>(cluster: &ClusterName, proxies: &'a [&'a Proxy]) -> Vec<(Subject, Vec<&'a Proxy>)> {
    if proxies.len() > EACH {
        return vec![(Subject::Cluster(cluster.clone()), proxies.to_vec())];
    }
    let pod = |proxy: &Proxy| Subject::Pod(cluster.clone(), told(&proxy.pod));
    proxies.iter().map(|proxy| (pod(proxy), vec![*proxy])).collect()
}

fn expired<'a>(
    scene: &Scene<'a>,
    calls: &mut Calls<'a>,
    cluster: &Cluster,
    ended: &[&Proxy],
) -> Vec<Problem> {
    if ended.is_empty() {
        return Vec::new();
    }
    let name = &cluster.name;
    // Both ends report a failed handshake, and the caller's report has more detail.
    let mut hit = calls.take_towards(name, |told| told.failure.reason == Reason::Certificate);
    // A sidecar without a valid certificate rejects callers and cannot send them the reason.
    let turns_away = |told: &Told<'_>| {
        told.by == name && (told.failure.side, told.failure.reason) == (Side::Called, Reason::Certificate)
    };
    let services: BTreeSet<_> = calls.left().filter(turns_away).map(|told| &told.failure.service).collect();
    for service in services {
        hit = hit.and(calls.take_caused(service, name, turns_away));
    }
    hit = hit.and(calls.take_by(name, |told| told.failure.reason == Reason::Certificate));
    let problem = |(subject, proxies): (Subject, Vec<&Proxy>)| {
        let since = proxies.iter().map(|proxy| proxy.not_after).min();
        let age = spoken(since.map_or(0, |end| scene.facts.now.since(end)) / 1_000);
        let message = match proxies[..] {
            [proxy] => {
                let why =
                    if proxy.error.is_empty() { String::new() } else { format!(": {}", told(&proxy.error)) };
                format!("the certificate of {} expired {age} ago{why}", named(name, proxy))
            }
            _ => {
                let pods = list(proxies.iter().map(|proxy| told(&proxy.pod)));
                format!("the certificates of {} proxies in {name} have expired: {pods}", proxies.len())
            }
        };
        Problem {
            code: Code::ProxyCertificateExpired,
            severity: Severity::Error,
            subject,
            since,
            affects: joined([hit.sentence(), "new connections through this proxy fail".to_owned()]),
            message,
            next_step: format!(
                "restore the proxy's connection to the agent of {name}: for 30 days after expiry, it \
                 renews the certificate automatically. Its log shows why renewal fails. After 30 days, \
                 give it a new token (`sealane agent workload-token`), or replace its pod"
            ),
        }
    };
    subjects(name, ended).into_iter().map(problem).collect()
}

/// Finds proxies that are not connected to their agent, or do not apply its configuration.
fn outdated(scene: &Scene<'_>, cluster: &Cluster, proxies: &[&Proxy]) -> Vec<Problem> {
    let name = &cluster.name;
    let is_away = |proxy: &Proxy| proxy.lost_ms.is_some_and(|ms| ms > AWAY_MS || !proxy.error.is_empty());
    // A disconnected gateway is reported with the gateway problems.
    let is_late = |proxy: &&&Proxy| {
        (is_away(proxy) && proxy.role != ProxyRole::Gateway)
            || (proxy.lost_ms.is_none() && (proxy.behind || !proxy.error.is_empty()))
    };
    let late: Vec<&Proxy> = proxies.iter().filter(is_late).copied().collect();
    let problem = |(subject, proxies): (Subject, Vec<&Proxy>)| {
        let message = match proxies[..] {
            [proxy] => {
                let what = if is_away(proxy) {
                    "is not connected to its agent"
                } else if proxy.behind {
                    "is not applying the configuration from its agent"
                } else {
                    "reports an error"
                };
                let why =
                    if proxy.error.is_empty() { String::new() } else { format!(": {}", told(&proxy.error)) };
                format!("{} {what}{why}", named(name, proxy))
            }
            _ => {
                let pods = list(proxies.iter().map(|proxy| told(&proxy.pod)));
                format!("{} proxies in {name} are out of sync with their agent: {pods}", proxies.len())
            }
        };
        let log = format!("check the proxy's log, and whether it can reach the agent of {name}");
        let (affects, next_step) = match proxies.iter().any(|proxy| is_away(proxy)) {
            true => (
                "its pod: if the proxy has stopped, calls to and from the pod fail. If it is running, it \
                 gets no configuration updates",
                format!("start the proxy if it has stopped. Otherwise {log}"),
            ),
            false => ("the pods behind it: it sends calls to outdated endpoints", log),
        };
        Problem {
            code: Code::ProxyOutdated,
            severity: Severity::Warning,
            subject,
            since: proxies.iter().filter_map(|proxy| Some(scene.ago(proxy.lost_ms?))).min(),
            affects: affects.to_owned(),
            message,
            next_step,
        }
    };
    subjects(name, &late).into_iter().map(problem).collect()
}

fn agent(scene: &Scene<'_>, cluster: &Cluster) -> Option<Problem> {
    let (name, end) = (&cluster.name, cluster.certificate.not_after);
    let ends = ends(scene, end, scene.facts.certificates.valid_ms / 4)?;
    Some(Problem {
        code: Code::CertificateExpiring,
        severity: severity(scene, end),
        subject: Subject::Cluster(name.clone()),
        since: None,
        affects: format!("{name}: without a certificate, its agent cannot connect to the servers"),
        message: format!("the certificate of the agent of {name} {ends}, and the agent has not renewed it"),
        next_step: format!("check the log of the agent of {name} for the cause"),
    })
}

/// Finds expiring root certificates of the federation and its clusters.
fn roots(scene: &Scene<'_>) -> Vec<Problem> {
    let known = &scene.facts.certificates;
    let federation = known.root.and_then(|end| {
        let ends = ends(scene, end, ROOT_MS)?;
        Some(Problem {
            code: Code::CertificateExpiring,
            severity: severity(scene, end),
            subject: Subject::Federation,
            since: None,
            affects: "all servers, agents and administrators".to_owned(),
            message: format!(
                "the root certificate of the federation {ends}, along with all certificates that it signed"
            ),
            next_step: "create a new federation before then, and join the clusters to it".to_owned(),
        })
    });
    let cluster = |cluster: &Cluster| {
        let (name, end) = (&cluster.name, *known.clusters.get(&cluster.id)?);
        let ends = ends(scene, end, ISSUER_MS)?;
        Some(Problem {
            code: Code::CertificateExpiring,
            severity: severity(scene, end),
            subject: Subject::Cluster(name.clone()),
            since: None,
            affects: format!("{name}: all its proxies"),
            message: format!("the root certificate of {name} {ends}"),
            next_step: "run `sealane agent rotate-root` where its agent runs, or renew the authority that the agent has from \
                        --root-dir"
                .to_owned(),
        })
    };
    let clusters = scene.facts.state.clusters.values().filter_map(|member| cluster(member));
    federation.into_iter().chain(clusters).collect()
}

fn servers(scene: &Scene<'_>) -> Vec<Problem> {
    let facts = scene.facts;
    let mut problems = Vec::new();
    for (id, server) in &facts.servers {
        let Some(health) = &server.health else { continue };
        let own = ends(scene, health.certificate, facts.certificates.valid_ms / 4).map(|ends| {
            let message = format!("the certificate of server {id} {ends}, and the server has not renewed it");
            (health.certificate, message, "check this server's log for the cause".to_owned())
        });
        let issuer = ends(scene, health.issuer, ISSUER_MS).map(|ends| {
            let message = format!("the intermediate CA certificate of server {id} {ends}");
            let next =
                format!("run `sealane server remove {id}`, and let it join again with an empty directory");
            (health.issuer, message, next)
        });
        problems.extend(own.into_iter().chain(issuer).map(|(end, message, next_step)| Problem {
            code: Code::CertificateExpiring,
            severity: severity(scene, end),
            subject: Subject::Server(*id),
            since: None,
            affects: "clients of this server".to_owned(),
            message,
            next_step,
        }));
    }
    problems
}

/// Join tokens that expired unused, unless the member has joined otherwise or a newer token exists.
fn tokens(scene: &Scene<'_>) -> Vec<Problem> {
    let (state, now) = (scene.facts.state, scene.facts.now);
    let mut latest: BTreeMap<Subject, &Token> = BTreeMap::new();
    for token in state.tokens.values().map(|token| &**token) {
        let subject = match &token.scope {
            TokenScope::Cluster { name, .. } => Subject::Cluster(name.clone()),
            TokenScope::Server { id } => Subject::Server(*id),
            TokenScope::Member { id } => match state.clusters.get(id) {
                Some(cluster) => Subject::Cluster(cluster.name.clone()),
                None => continue,
            },
        };
        let known = latest.entry(subject).or_insert(token);
        if token.expires > known.expires {
            *known = token;
        }
    }
    let is_missing = |subject: &Subject| match subject {
        Subject::Cluster(name) => {
            state.cluster_named(name).is_none_or(|c| matches!(c.lease, Lease::Lapsed { .. }))
        }
        Subject::Server(id) => !state.servers.contains_key(id),
        _ => false,
    };
    let ended = latest
        .into_iter()
        .filter(|(subject, token)| token.consumed.is_none() && token.expires <= now && is_missing(subject));
    ended.map(|(subject, token)| expired_token(scene, subject, token.expires)).collect()
}

fn expired_token(scene: &Scene<'_>, subject: Subject, end: Millis) -> Problem {
    let option = match &subject {
        Subject::Cluster(name) => format!("--cluster {name} --out {name}.token"),
        _ => "--server --out server.token".to_owned(),
    };
    let age = spoken(scene.facts.now.since(end) / 1_000);
    Problem {
        code: Code::JoinTokenExpired,
        severity: Severity::Notice,
        since: Some(end),
        affects: format!("{subject}: it has not joined"),
        message: format!("the join token for {subject} expired {age} ago without being used"),
        next_step: format!("run `sealane token create {option}`, and join with the new token"),
        subject,
    }
}

fn administrator(scene: &Scene<'_>) -> Option<Problem> {
    let (name, end) = scene.facts.administrator.as_ref()?;
    let ends = ends(scene, *end, ADMINISTRATOR_MS)?;
    Some(Problem {
        code: Code::AdministratorExpiring,
        severity: severity(scene, *end),
        subject: Subject::Administrator(told(name)),
        since: None,
        affects: "you: the servers will reject your commands".to_owned(),
        message: format!("your own certificate, as {}, {ends}", told(name)),
        next_step: "copy your context to the machine of a federation server, start that server with `--renew-admin DIR`, and copy \
                    the context back"
            .to_owned(),
    })
}
