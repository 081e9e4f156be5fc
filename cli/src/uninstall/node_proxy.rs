//! Removes the node proxy while the agents still run, so that they can take its pods out of the mesh without a failed call.

use super::kinds::{CLUSTER_RBAC_KINDS, built_in};
use super::ownership::OwnershipCheck;
use super::pagination::PagedList;
use super::{POLL_INTERVAL, Uninstaller, api_call, delete, warn_skipped};
use crate::access_review;
use anyhow::{Result, anyhow};
use k8s_openapi::api::authorization::v1::ResourceAttributes;
use kube::Api;
use kube::api::ListParams;
use kube::core::ObjectMeta;
use sealane_agent_k8s::object::LenientObject;
use sealane_agent_k8s::worker_condition::PodTarget;
use sealane_core::kind::Kind;
use sealane_core::node_mode::{NODE_PROXY, WORKER_ANNOTATION};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the agents get to release the pods. They do not see pods that have ended.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(20);

impl Uninstaller {
    /// The node proxy's DaemonSet. The chart grants the right to read it only with the node proxy.
    pub(super) async fn find_node_proxy(&self) -> Result<Option<ObjectMeta>> {
        let request =
            ResourceAttributes { namespace: Some(NODE_PROXY.to_owned()), ..get_request(Kind::DaemonSet) };
        let read = async {
            if !access_review::is_allowed(&self.client, request).await? && !self.has_supervisors().await? {
                return Ok(None);
            }
            self.node_proxy_api(Kind::DaemonSet).get_opt(NODE_PROXY).await
        };
        let found = api_call("read the node proxy's DaemonSet", read).await?;
        Ok(found.map(|daemon_set| daemon_set.metadata))
    }

    async fn has_supervisors(&self) -> kube::Result<bool> {
        let some = ListParams::default().labels("app.kubernetes.io/component=node-proxy").limit(1);
        Ok(!self.node_proxy_api(Kind::Pod).list(&some).await?.items.is_empty())
    }

    fn node_proxy_api(&self, kind: Kind) -> Api<LenientObject> {
        Api::namespaced_with(self.client.clone(), NODE_PROXY, &built_in(kind))
    }

    pub(super) async fn remove_node_proxy(&self) -> Result<()> {
        let daemon_set = self.find_node_proxy().await?;
        if let Some(daemon_set) = &daemon_set {
            delete(&self.node_proxy_api(Kind::DaemonSet), Kind::DaemonSet, daemon_set).await?;
            let deadline = Instant::now() + RELEASE_TIMEOUT;
            while Instant::now() < deadline && !self.enrolled_pods().await?.is_empty() {
                sleep(POLL_INTERVAL).await;
            }
        }
        for pod in self.enrolled_pods().await? {
            let [namespace, name, uid] =
                [&pod.namespace, &pod.name, &pod.uid].map(|text| text.as_deref().unwrap_or_default());
            let released = PodTarget { namespace, name, uid }.release(&self.client).await;
            released.map_err(|error| {
                anyhow!("cannot release the pod {namespace}/{name} from node mode: {error}")
            })?;
        }
        if daemon_set.is_some() {
            // The agents tell the supervisors after their next scan.
            sleep(3 * POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The ClusterRole that lets the agents patch pods, or its binding. The chart grants the right to read them only if they may exist.
    pub(super) async fn find_node_rbac(&self, kind: Kind) -> Result<Option<ObjectMeta>> {
        let read = async {
            if !access_review::is_allowed(&self.client, get_request(kind)).await? {
                return Ok(None);
            }
            self.cluster_api(kind).get_metadata_opt(NODE_PROXY).await
        };
        let Some(found) = api_call(&format!("get {} {NODE_PROXY}", kind.name()), read).await? else {
            return Ok(None);
        };
        if !OwnershipCheck::NodeProxyChart.holds(&found.metadata) {
            warn_skipped(kind, NODE_PROXY, OwnershipCheck::NodeProxyChart.failure_message());
            return Ok(None);
        }
        Ok(Some(found.metadata))
    }

    /// Removes the agents' right to patch pods, which Helm keeps.
    pub(super) async fn remove_node_rbac(&self) -> Result<()> {
        for kind in CLUSTER_RBAC_KINDS {
            if let Some(object) = self.find_node_rbac(kind).await? {
                delete(&self.cluster_api(kind), kind, &object).await?;
            }
        }
        Ok(())
    }

    fn cluster_api(&self, kind: Kind) -> Api<LenientObject> {
        Api::all_with(self.client.clone(), &built_in(kind))
    }

    async fn enrolled_pods(&self) -> Result<Vec<ObjectMeta>> {
        let pods: Api<LenientObject> = self.cluster_api(Kind::Pod);
        let (mut pages, mut enrolled) = (PagedList::new(&pods, Kind::Pod, None), Vec::new());
        while let Some(page) = pages.next().await? {
            let all = page.into_iter().map(|pod| pod.metadata);
            enrolled.extend(all.filter(|pod| {
                pod.annotations.as_ref().is_some_and(|all| all.contains_key(WORKER_ANNOTATION))
            }));
        }
        Ok(enrolled)
    }
}

/// The access review for reading the node proxy's object of this kind.
fn get_request(kind: Kind) -> ResourceAttributes {
    ResourceAttributes {
        group: Some(kind.group().to_owned()),
        resource: Some(kind.plural().to_owned()),
        verb: Some("get".to_owned()),
        name: Some(NODE_PROXY.to_owned()),
        ..ResourceAttributes::default()
    }
}
