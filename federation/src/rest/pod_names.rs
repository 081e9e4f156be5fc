//! Looks up the pods behind endpoints. The replicated state has no pod names, so each endpoint's own agent is asked.

use super::routes::ask_each;
use crate::context::ServerContext;
use sealane_api::agent_routes::{RouteAnswer, RouteQuery};
use sealane_core::name::ClusterName;
use sealane_core::text::one_line;
use std::collections::BTreeMap;

/// The most endpoints of one cluster that are looked up.
const MAX_ENDPOINTS_PER_CLUSTER: usize = 2_000;

/// An endpoint of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EndpointRef {
    pub(crate) cluster: String,
    /// Its id, its IP address, or that address with a port.
    pub(crate) endpoint: String,
}

/// The results of lookups, by cluster and endpoint. A failed lookup is not repeated.
#[derive(Debug, Default)]
pub(crate) struct PodNames(BTreeMap<String, BTreeMap<String, Option<String>>>);

impl PodNames {
    /// Looks up the endpoints that are new. Do not hold a read permit meanwhile, because an agent may be slow.
    pub(crate) async fn resolve(&mut self, serving: &ServerContext, wanted: Vec<EndpointRef>) {
        let (state, mut new) = (serving.state(), BTreeMap::<ClusterName, Vec<String>>::new());
        for EndpointRef { cluster, endpoint } in wanted {
            let Some(name) =
                ClusterName::parse(&cluster).ok().filter(|name| state.cluster_named(name).is_some())
            else {
                continue;
            };
            let known = self.0.entry(cluster).or_default();
            if known.len() < MAX_ENDPOINTS_PER_CLUSTER && !known.contains_key(&endpoint) {
                known.insert(endpoint.clone(), None);
                new.entry(name).or_default().push(endpoint);
            }
        }
        let queries =
            new.into_iter().map(|(name, endpoints)| (name, RouteQuery::PodNames { endpoints })).collect();
        for (cluster, answer) in ask_each(serving, queries).await {
            let Ok(RouteAnswer::PodNames(mut pods)) = answer else { continue };
            for (endpoint, pod) in self.0.entry(cluster.to_string()).or_default() {
                *pod = pod.take().or_else(|| pods.remove(endpoint).map(one_line));
            }
        }
    }

    /// The pod as `NAMESPACE/NAME`; `None` if the endpoint has none, or its agent did not answer.
    pub(crate) fn get(&self, cluster: &str, endpoint: &str) -> Option<&str> {
        self.0.get(cluster)?.get(endpoint)?.as_deref()
    }
}
