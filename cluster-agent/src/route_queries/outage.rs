//! Simulates outages for the Gateways, and for the imports that have routes or a TrafficPolicy. The servers simulate all other imports.

use super::error::TrafficQueryError;
use super::gateway_shares::{GatewayModel, compare_gateways};
use super::shares::TrafficModel;
use crate::ingress_findings::workload_of;
use sealane_agent_model::ingress::IngressState;
use sealane_agent_model::routing::ExportLoss;
use sealane_api::agent_routes::{AssumedOutage, ImportOutage};
use sealane_api::routes::{SharesChange, have_same_shares};
use sealane_core::name::{ClusterName, ServiceKey};
use std::collections::BTreeSet;

fn loss(outage: &AssumedOutage, service: &ServiceKey) -> ExportLoss {
    let service = service.to_string();
    ExportLoss {
        is_gone: outage.removes(&service),
        without_gateways: outage.without_gateways,
        not_ready: outage.not_ready.get(&service).copied().unwrap_or(0),
    }
}

pub(super) fn simulate(
    before: TrafficModel<'_>,
    ingress: Option<&IngressState>,
    outages: &[AssumedOutage],
) -> Result<Vec<ImportOutage>, TrafficQueryError> {
    let mut tables = before.tables.clone();
    for outage in outages {
        tables = tables.with_losses(&ClusterName::parse(&outage.cluster)?, |service| loss(outage, service));
    }
    let after = TrafficModel { tables: &tables, outages, ..before };
    let imports = before.tables.routed_imports().map(|parent| {
        let (mut clusters, mut changes) = ([BTreeSet::new(), BTreeSet::new()], Vec::new());
        for caller in std::iter::once(None).chain(before.tables.consumer_namespaces(parent).map(Some)) {
            for port in before.ports(parent).into_iter().flatten().map(|port| port.port) {
                let [old, new] = [before, after].map(|model| model.of_port(parent, caller, port));
                for (clusters, rules) in clusters.iter_mut().zip([&old, &new]) {
                    let backends = rules.iter().flat_map(|rule| &rule.backends);
                    clusters.extend(backends.flat_map(|backend| backend.used_clusters().map(str::to_owned)));
                }
                if !have_same_shares(&old, &new) {
                    changes.push(SharesChange {
                        cluster: before.cluster.to_string(),
                        caller_namespace: caller.map(ToString::to_string),
                        parent: parent.to_string(),
                        port,
                        before: old,
                        after: new,
                    });
                }
            }
        }
        let [before, after] = clusters.map(Vec::from_iter);
        ImportOutage { service: parent.service.to_string(), before, after, changes, omitted_rules: 0 }
    });
    let diffs = ingress.map(|state| {
        let [old, new] =
            [before, after].map(|traffic| GatewayModel { traffic, translation: &state.translation });
        compare_gateways(old, new)
    });
    let gateways = diffs.into_iter().flatten().map(|(name, diff)| {
        let [before, after] = diff.clusters.map(Vec::from_iter);
        ImportOutage {
            service: workload_of(&name),
            before,
            after,
            changes: diff.changes,
            omitted_rules: diff.omitted_rules,
        }
    });
    Ok(imports.chain(gateways).collect())
}
