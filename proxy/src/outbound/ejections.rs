//! Logs, counts and reports the ejections that the attempt of a request or a connection has begun or ended, and those that
//! the agent's advice has begun.

use crate::config::snapshot::{OutboundPort, UpstreamChoice, UpstreamRoute};
use crate::telemetry::metrics::ProxyMetrics;
use sealane_balance::outcome::Outcome;
use sealane_balance::{EjectionChanges, EjectionWatch};
use sealane_core::diagnostics::requests::{EjectedTarget, Ejection};
use sealane_core::name::ServiceKey;

/// `None` if the route does not say which pod answers.
fn target_of(via: &UpstreamRoute) -> Option<EjectedTarget> {
    match via {
        UpstreamRoute::Pod(app) | UpstreamRoute::Plaintext(app) => Some(EjectedTarget::Address(app.ip())),
        via => via.endpoint().cloned().map(EjectedTarget::Endpoint),
    }
}

fn choice_of(port: &OutboundPort, pod: usize) -> &UpstreamChoice {
    &port.choices[port.balancer().targets_of(pod)[0].choice]
}

/// Counts and reports the ejection of a pod or its locality. Returns a route to the pod.
fn begin<'a>(
    metrics: &ProxyMetrics,
    service: &ServiceKey,
    port: &'a OutboundPort,
    pod: usize,
    watches: Vec<(Option<usize>, EjectionWatch)>,
) -> &'a UpstreamChoice {
    metrics.ejections.inc();
    metrics.requests.record_ejection(service);
    let choice = choice_of(port, pod);
    for (watched, watch) in watches {
        if let Some(target) =
            watched.map_or(Some(EjectedTarget::Cluster), |pod| target_of(&choice_of(port, pod).via))
        {
            let (service, cluster) = (service.clone(), choice.cluster.clone());
            metrics.requests.ejected.insert(Ejection { service, cluster, target, proxies: 1 }, watch);
        }
    }
    choice
}

/// Records the ejections that advice has begun outside an attempt.
pub(crate) fn record_advised(metrics: &ProxyMetrics, service: &ServiceKey, port: &OutboundPort) {
    for pod in port.balancer().pods.take_advice_ejections() {
        let choice = begin(metrics, service, port, pod, port.balancer().pods.watch_locality(pod));
        tracing::warn!(%service, cluster = %choice.cluster, "ejected a cluster's endpoints on the agent's advice, because its callers report that another cluster does better");
    }
}

/// Records the changes that an attempt has caused.
pub(super) fn record(
    metrics: &ProxyMetrics,
    service: &ServiceKey,
    port: &OutboundPort,
    changes: EjectionChanges,
    outcome: Outcome,
) {
    if let Some(choice) = changes.recovered.map(|pod| choice_of(port, pod)) {
        tracing::info!(%service, cluster = %choice.cluster, via = %choice.via, "an ejection has ended, because calls succeed again");
    }
    if let Some(pod) = changes.pod {
        let choice =
            begin(metrics, service, port, pod, vec![(Some(pod), port.balancer().pods.watch_pod(pod))]);
        tracing::info!(%service, cluster = %choice.cluster, via = %choice.via, outcome = %outcome.as_str(), "ejected an endpoint after failed requests or connections");
    }
    if let Some(pod) = changes.locality_of {
        let choice = begin(metrics, service, port, pod, port.balancer().pods.watch_locality(pod));
        tracing::warn!(%service, cluster = %choice.cluster, "ejected a cluster's endpoints, because calls fail there and succeed elsewhere");
    }
}
