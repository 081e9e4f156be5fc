//! Listeners that refuse a peer which they should trust, because the settings of the two disagree.

use super::calls::{MIN_BROKEN_CALLS, ONGOING_FAILURE_WINDOW_MS, describe_window};
use super::context::DiagnosisContext;
use super::formatting::{list, pluralize, quote_untrusted};
use super::{AffectedObject, Code, Problem, ProblemSeverity, is_ingress_workload};
use sealane_core::diagnostics::data_path::{PeerRefusal, PeerRefusalReason};
use sealane_core::diagnostics::saturating_sum;
use sealane_core::diagnostics::summary::ProxyRole;
use sealane_core::name::ClusterName;
use std::collections::{BTreeMap, BTreeSet};

/// An ingress that serves this many requests for each refused connection works, and probably refuses only a health check.
const REQUESTS_PER_REFUSAL: u64 = 5;
/// Scanners and outdated clients reject certificates all the time. That is a problem only from this many, and if they are the majority.
const MIN_CERTIFICATE_REJECTIONS: u64 = 20;

/// The requests that the ingresses in the Gateway's namespace have forwarded in the last minute.
fn ingress_requests(context: &DiagnosisContext<'_>, cluster: &ClusterName, refusal: &PeerRefusal) -> u64 {
    let summary = context.facts.state.cluster_named(cluster).and_then(|cluster| context.summary_of(cluster));
    let is_own = |workload: &str| {
        is_ingress_workload(workload) && workload.split('/').next() == refusal.gateway.split('/').next()
    };
    let edges =
        summary.iter().flat_map(|summary| &summary.requests.edges).filter(|(edge, _)| is_own(&edge.workload));
    saturating_sum(edges.map(|(_, counts)| counts.requests))
}

/// One problem for each kind of listener and each reason, unless a `known` problem of its callers names the refusal.
pub(super) fn find(context: &DiagnosisContext<'_>, known: &[Problem]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (cluster, report, age) in context.data_paths() {
        let mut groups: BTreeMap<_, Vec<&PeerRefusal>> = BTreeMap::new();
        for one in report.refusals.iter().filter(|one| !is_known(known, &cluster.name, one)) {
            groups.entry((one.role, &one.gateway, one.reason)).or_default().push(one);
        }
        problems.extend(groups.values().filter_map(|group| problem(context, &cluster.name, group, age)));
    }
    problems
}

fn is_known(known: &[Problem], cluster: &ClusterName, refusal: &PeerRefusal) -> bool {
    known.iter().any(|problem| match (&problem.subject, problem.code, refusal.role) {
        (AffectedObject::Cluster(name), Code::GatewayUnreachable, ProxyRole::Gateway)
        | (AffectedObject::Service(_, Some(name)), Code::SidecarUnreachable, ProxyRole::Sidecar) => {
            name == cluster
        }
        _ => false,
    })
}

fn problem(
    context: &DiagnosisContext<'_>,
    cluster: &ClusterName,
    group: &[&PeerRefusal],
    age: u64,
) -> Option<Problem> {
    let count = saturating_sum(group.iter().map(|one| one.count));
    let latest = group.iter().min_by_key(|one| one.last_ms).filter(|_| count >= MIN_BROKEN_CALLS)?;
    let is_ongoing = latest.last_ms.saturating_add(age) <= ONGOING_FAILURE_WINDOW_MS;
    let (listener, proxy_protocol) = match latest.role {
        ProxyRole::Ingress => (
            format!("the Gateway {}", quote_untrusted(&latest.gateway)),
            "`proxyProtocol` and `trustedProxies` of the Gateway's parameters",
        ),
        ProxyRole::Gateway => ("a gateway".to_owned(), "the gateway's `--proxy-protocol-from`"),
        ProxyRole::Sidecar | ProxyRole::Node => (
            format!("the proxy of {}", list(group.iter().map(|one| quote_untrusted(&one.proxy)))),
            "the proxy's `--proxy-protocol-from`",
        ),
    };
    let is_of_certificate = latest.reason == PeerRefusalReason::CertificateRejected;
    if is_of_certificate && count < MIN_CERTIFICATE_REJECTIONS.max(ingress_requests(context, cluster, latest))
    {
        return None;
    }
    let (why, next_step) = match latest.reason {
        PeerRefusalReason::CertificateRejected => (
            "its clients reject its certificate in the TLS handshake",
            "check that the certificate in the listener's Secret has the host name, its intermediate certificates, and an issuer that the clients trust".to_owned(),
        ),
        PeerRefusalReason::MissingProxyHeader => (
            "it trusts that address to send a PROXY protocol header, but gets none",
            format!("turn on the PROXY protocol at the load balancer, or correct {proxy_protocol}"),
        ),
        PeerRefusalReason::UnexpectedProxyHeader => (
            "they begin with a PROXY protocol header, which it does not expect from that address",
            format!("turn off the PROXY protocol at the load balancer, or correct {proxy_protocol}"),
        ),
        PeerRefusalReason::SourceNotAllowed => (
            "that address belongs to a member, but is not in its allowlist",
            "add the address to `--allow-from`".to_owned(),
        ),
    };
    let peers = list(BTreeSet::from_iter(group.iter().map(|one| one.peer)));
    let (what, impact) = match is_of_certificate {
        true => ("loses most connections".to_owned(), format!("{} failed", pluralize(count, "handshake"))),
        false => (
            format!("refuses the connections of {peers}"),
            format!("it refused {}", pluralize(count, "connection")),
        ),
    };
    Some(Problem {
        code: Code::PeerRefused,
        severity: match is_ongoing {
            true if latest.role == ProxyRole::Ingress
                && !is_of_certificate
                && count > ingress_requests(context, cluster, latest) / REQUESTS_PER_REFUSAL =>
            {
                ProblemSeverity::Error
            }
            true => ProblemSeverity::Warning,
            false => ProblemSeverity::Notice,
        },
        subject: AffectedObject::Cluster(cluster.clone()),
        since: group.iter().map(|one| context.ago(one.first_ms.saturating_add(age))).min(),
        affects: format!("{impact} {}", describe_window(is_ongoing)),
        affected_services: BTreeSet::new(),
        message: format!("{listener} of {cluster} {what}: {why}"),
        next_step,
    })
}
