//! Logs, counts and reports the ejections that the attempt of a request or a connection has begun or ended.

use crate::config::snapshot::{OutboundPort, UpstreamRoute};
use crate::telemetry::metrics::ProxyMetrics;
use sealane_balance::EjectionChanges;
use sealane_balance::outcome::Outcome;
use sealane_core::diagnostics::requests::{EjectedTarget, Ejection};
use sealane_core::name::ServiceKey;

/// `None` if the route does not say which pod answers.
fn target_of(via: &UpstreamRoute) -> Option<EjectedTarget> {
    match via {
        UpstreamRoute::Pod(app) | UpstreamRoute::Plaintext(app) => Some(EjectedTarget::Address(app.ip())),
        via => via.endpoint().cloned().map(EjectedTarget::Endpoint),
    }
}

pub(super) fn record(
    metrics: &ProxyMetrics,
    service: &ServiceKey,
    port: &OutboundPort,
    changes: EjectionChanges,
    outcome: Outcome,
) {
    let choice_of = |pod: usize| &port.choices[port.balancer().targets_of(pod)[0].choice];
    let begin = |pod: usize, watches: Vec<(Option<usize>, _)>| {
        metrics.ejections.inc();
        metrics.requests.record_ejection(service);
        for (watched, watch) in watches {
            if let Some(target) =
                watched.map_or(Some(EjectedTarget::Cluster), |pod| target_of(&choice_of(pod).via))
            {
                let (service, cluster) = (service.clone(), choice_of(pod).cluster.clone());
                metrics.requests.ejected.insert(Ejection { service, cluster, target, proxies: 1 }, watch);
            }
        }
        choice_of(pod)
    };
    if let Some(choice) = changes.recovered.map(choice_of) {
        tracing::info!(%service, cluster = %choice.cluster, via = %choice.via, "an ejection has ended, because calls succeed again");
    }
    if let Some(pod) = changes.pod {
        let choice = begin(pod, vec![(Some(pod), port.balancer().pods.watch_pod(pod))]);
        tracing::info!(%service, cluster = %choice.cluster, via = %choice.via, outcome = %outcome.as_str(), "ejected an endpoint after failed requests or connections");
    }
    if let Some(pod) = changes.locality_of {
        let choice = begin(pod, port.balancer().pods.watch_locality(pod));
        tracing::warn!(%service, cluster = %choice.cluster, "ejected a cluster's endpoints, because calls fail there and succeed elsewhere");
    }
}
