//! Creates a cluster's Services: the measured one and many background Services.

use super::member::BenchCluster;
use super::wire;
use crate::simulated_proxy::{NAMESPACE, PROBE_SERVICE};
use anyhow::{Context, Result};
use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, PostParams};
use serde_json::json;

/// The number of objects created concurrently.
const CREATE_CONCURRENCY: usize = 32;
/// The initial number of endpoints of the measured Service.
pub(super) const INITIAL_ENDPOINTS: u32 = 8;

/// A Service with a number of endpoints in its own address block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ServiceEndpoints {
    pub(super) service: String,
    pub(super) block: u32,
    pub(super) count: u32,
    /// Whether the endpoints refer to Pods.
    pub(super) pods: bool,
}

impl ServiceEndpoints {
    /// Describes a Service with `count` endpoints that do not refer to Pods.
    pub(super) fn new(service: &str, block: u32, count: u32) -> Self {
        ServiceEndpoints { service: service.to_owned(), block, count, pods: false }
    }

    /// The measured Service after change `number`. Each change gives a different endpoint count.
    pub(super) fn of_probe(number: u32) -> Self {
        Self::new(PROBE_SERVICE, 1, [7, INITIAL_ENDPOINTS, 6, 5][number as usize % 4])
    }

    /// The name of the EndpointSlice.
    pub(super) fn slice(&self) -> String {
        format!("{}-1", self.service)
    }

    /// The address of an endpoint.
    pub(super) fn address(&self, at: u32) -> String {
        format!("10.{}.{}.{}", self.block >> 8, self.block & 255, at + 1)
    }

    /// The name of an endpoint's Pod.
    pub(super) fn pod(&self, at: u32) -> String {
        format!("{}-{at}", self.service)
    }

    /// The node of an endpoint's Pod, with 100 Pods per node.
    pub(super) fn node(&self, at: u32) -> String {
        format!("node-{}", (self.block * self.count + at) / 100)
    }
}

/// The background Services that change during a run: their number, and the endpoints of each.
#[derive(Debug, Clone, Copy)]
pub(super) struct BackgroundServices {
    pub(super) services: u32,
    pub(super) endpoints: u32,
    pub(super) pods: bool,
    /// Whether the background Services are exported.
    pub(super) exported: bool,
}

impl BackgroundServices {
    /// One Service with all its endpoints.
    pub(super) fn all_endpoints(self, number: u32) -> ServiceEndpoints {
        let (name, block) = match self.exported {
            true => ("other", 10 + number),
            false => ("domestic", 10 + self.services + number),
        };
        ServiceEndpoints {
            pods: self.pods,
            ..ServiceEndpoints::new(&format!("{name}-{number}"), block, self.endpoints)
        }
    }

    /// The endpoints after background change `number`: each Service in turn loses or regains an endpoint.
    pub(super) fn change(self, number: u32) -> ServiceEndpoints {
        let (which, round) = (number % self.services, number / self.services);
        let whole = self.all_endpoints(which);
        ServiceEndpoints { count: whole.count - u32::from(round.is_multiple_of(2)), ..whole }
    }
}

/// The API for the EndpointSlices of exported Services.
pub(super) fn slices(client: &Client) -> Api<EndpointSlice> {
    Api::namespaced(client.clone(), NAMESPACE)
}

/// A client for one resource kind of the Multi-Cluster Services (MCS) API.
pub(super) fn mcs(client: &Client, kind: &str, plural: &str) -> Api<DynamicObject> {
    let kind = GroupVersionKind::gvk("multicluster.x-k8s.io", "v1beta1", kind);
    Api::namespaced_with(client.clone(), NAMESPACE, &ApiResource::from_gvk_with_plural(&kind, plural))
}

/// Creates a Service with its endpoints.
pub(super) async fn create_service(client: &Client, endpoints: &ServiceEndpoints) -> Result<()> {
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": endpoints.service},
        "spec": {"ports": [{"name": "http", "port": 80}]}});
    let services: Api<Service> = Api::namespaced(client.clone(), NAMESPACE);
    services.create(&PostParams::default(), &serde_json::from_value(service)?).await?;
    wire::create_slice(client, endpoints).await
}

/// Exports a Service.
pub(super) async fn export(client: &Client, name: &str) -> Result<()> {
    let export = json!({"apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceExport",
        "metadata": {"name": name, "namespace": NAMESPACE}});
    let exports = mcs(client, "ServiceExport", "serviceexports");
    exports.create(&PostParams::default(), &serde_json::from_value(export)?).await?;
    Ok(())
}

/// Creates and exports the measured Service.
pub(super) async fn create_probe(member: &BenchCluster) -> Result<()> {
    let probe = ServiceEndpoints { count: INITIAL_ENDPOINTS, ..ServiceEndpoints::of_probe(0) };
    create_service(&member.client, &probe).await?;
    export(&member.client, &probe.service).await
}

/// Creates the background Services, and exports them if configured.
pub(super) async fn create_background(member: &BenchCluster, others: BackgroundServices) -> Result<()> {
    let all = (0..others.services).map(|number| others.all_endpoints(number));
    let making = stream::iter(all).map(async |endpoints| {
        create_service(&member.client, &endpoints).await?;
        if others.exported { export(&member.client, &endpoints.service).await } else { Ok(()) }
    });
    making
        .buffer_unordered(CREATE_CONCURRENCY)
        .try_collect::<Vec<()>>()
        .await
        .context("can not make the Services")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_changes_differ() {
        let counts: Vec<u32> = (0..20).map(|n| ServiceEndpoints::of_probe(n).count).collect();
        assert!(
            counts[0] != INITIAL_ENDPOINTS && counts.windows(2).all(|two| two[0] != two[1]),
            "{counts:?}"
        );
        let others = BackgroundServices { services: 3, endpoints: 13, pods: false, exported: true };
        let of_one: Vec<u32> = (0..4).map(|round| others.change(1 + 3 * round).count).collect();
        assert_eq!(of_one, [12, 13, 12, 13]);
        assert_eq!(others.change(1).service, others.change(4).service);
    }
}
