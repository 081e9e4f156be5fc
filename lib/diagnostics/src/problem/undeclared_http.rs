//! Notices about ports that receive HTTP but declare no protocol, with the patch that declares it.

use super::context::DiagnosisContext;
use super::formatting::list;
use super::{AffectedObject, Code, Problem, ProblemSeverity};
use sealane_core::identity::ClusterId;
use sealane_core::name::ServiceKey;
use sealane_core::state::Cluster;
use std::collections::BTreeMap;

/// Returns one notice for each Service to patch: the caller's local one, or those that its import comes from.
pub(super) fn find(context: &DiagnosisContext<'_>) -> Vec<Problem> {
    // Whether each port received HTTP/2.
    let mut patches: BTreeMap<(&ServiceKey, ClusterId), BTreeMap<u16, bool>> = BTreeMap::new();
    for (caller, summary, _) in context.summaries() {
        for seen in &summary.undeclared_http {
            let is_imported = context.computation.not_imported(caller.id, &seen.service).is_none();
            let exporters = context.facts.state.shards_of(&seen.service).filter(|(_, shard)| {
                let mut ports = shard.export.spec.iter().flat_map(|spec| &spec.ports);
                is_imported && ports.any(|port| port.port == seen.port && port.is_undeclared())
            });
            for cluster in exporters.map(|(id, _)| id).chain(seen.local.then_some(caller.id)) {
                *patches.entry((&seen.service, cluster)).or_default().entry(seen.port).or_default() |=
                    seen.http2;
            }
        }
    }
    let notices = patches
        .iter()
        .filter_map(|((service, id), ports)| Some(notice(service, context.cluster(*id)?, ports)));
    notices.collect()
}

fn notice(service: &ServiceKey, cluster: &Cluster, ports: &BTreeMap<u16, bool>) -> Problem {
    let (ServiceKey { namespace, name }, cluster_name) = (service, &cluster.name);
    let protocols =
        ports.iter().map(|(port, http2)| (port, if *http2 { "kubernetes.io/h2c" } else { "http" }));
    let next_step = if cluster.uid.is_some() {
        let entries =
            protocols.map(|(port, protocol)| format!(r#"{{"port":{port},"appProtocol":"{protocol}"}}"#));
        let patch = format!(r#"{{"spec":{{"ports":[{}]}}}}"#, entries.collect::<Vec<_>>().join(","));
        format!("in cluster {cluster_name}, run `kubectl -n {namespace} patch service {name} -p '{patch}'`")
    } else {
        let fields = protocols.map(|(port, protocol)| format!("`appProtocol: {protocol}` on port {port}"));
        format!("in the manifests of {cluster_name}, set {} of the Service", list(fields))
    };
    Problem {
        code: Code::UndeclaredHttp,
        severity: ProblemSeverity::Notice,
        subject: AffectedObject::Service(service.clone(), Some(cluster_name.clone())),
        since: None,
        affected_services: Default::default(),
        affects: "meshed callers: their requests are balanced by connection, and have no request metrics"
            .to_owned(),
        message: format!(
            "meshed pods send HTTP to port {} of {service}, which declares no protocol",
            list(ports.keys())
        ),
        next_step,
    }
}
