//! Clusters whose DNS server does not serve the names of imports.

use super::context::DiagnosisContext;
use super::formatting::quote_untrusted;
use super::{AffectedObject, Code, Problem, ProblemSeverity};
use sealane_core::net::sni::CLUSTERSET_ZONE;

pub(super) fn find(context: &DiagnosisContext<'_>) -> Vec<Problem> {
    let problems = context.summaries().filter_map(|(cluster, summary, _)| {
        let (name, error) = (&cluster.name, quote_untrusted(summary.dns_zone_error.as_ref()?));
        Some(Problem {
            code: Code::DnsZoneMissing,
            severity: ProblemSeverity::Warning,
            subject: AffectedObject::Cluster(name.clone()),
            since: None,
            affected_services: Default::default(),
            affects: format!("every call from {name} to a name in {CLUSTERSET_ZONE}"),
            message: format!("the DNS server of {name} does not serve the zone {CLUSTERSET_ZONE}: {error}"),
            next_step: format!(
                "run `sealane dns apply` with the --kube-context of {name}. A DNS server may take two minutes to reload"
            ),
        })
    });
    problems.collect()
}
