//! Shares the proxies' reports of denied callers between agent replicas. The leader reports for the whole cluster, to the
//! servers and in AccessPolicy conditions. Followers read too, since one may become the leader.
//!
//! The reports go through a ConfigMap that the chart creates, so the agent needs no permission to create it. Invariant: each
//! replica writes only the key with its own name, and only if the value differs.

mod encoding;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::Client;
use kube::api::{Api, Patch, PatchParams};
use sealane_agent_k8s::leader_election::leader_request;
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_core::labels::MANAGER_NAME;
use sealane_core::name::Namespace;
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const REPORTS_CONFIG_MAP: &str = "sealane-agent-reports";
/// The interval at which a replica reads and writes the reports ConfigMap.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(5);
/// The delay after a failed read or write of the reports ConfigMap.
const EXCHANGE_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The inputs and output of the report exchange.
#[derive(Debug)]
pub struct ReplicaReportExchange {
    /// The agent's namespace.
    pub namespace: Namespace,
    /// The name of this agent replica.
    pub replica: String,
    /// This replica's proxies.
    pub proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    /// Publishes the reports of the other replicas' proxies.
    pub others: watch::Sender<Vec<ProxyStatus>>,
}

/// Exchanges caller reports with the other replicas until stopped.
pub async fn run_report_exchange(client: Client, exchange: ReplicaReportExchange, stop: CancellationToken) {
    let maps: Api<ConfigMap> = Api::namespaced(client, exchange.namespace.as_str());
    let mut last_problem = String::new();
    loop {
        let Some(done) = stop.run_until_cancelled(exchange.round(&maps)).await else { return };
        let pause = if done.is_ok() { EXCHANGE_INTERVAL } else { EXCHANGE_RETRY_DELAY };
        let problem = done.err().unwrap_or_default();
        if !problem.is_empty() && problem != last_problem {
            tracing::warn!(
                problem,
                "if the agent has several replicas, `sealane explain` and the conditions of AccessPolicies may lack \
                 callers that proxies report"
            );
        }
        last_problem = problem;
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(pause) => {}
        }
    }
}

impl ReplicaReportExchange {
    /// Reads the other replicas' reports, and writes this replica's if it changed.
    async fn round(&self, maps: &Api<ConfigMap>) -> Result<(), String> {
        let found = leader_request(
            &format!("read the ConfigMap {REPORTS_CONFIG_MAP}"),
            maps.get_opt(REPORTS_CONFIG_MAP),
        )
        .await?
        .flatten();
        let is_there = found.is_some();
        let texts = found.and_then(|map| map.data).unwrap_or_default();
        let now = clock::now();
        let (others, parse_error) = encoding::read(&texts, &self.replica, now);
        watch_ext::send_if_changed(&self.others, others);
        let text = encoding::write(self.proxies.borrow().values(), now);
        if let Some(change) = merge_patch(&texts, &self.replica, &text) {
            if !is_there {
                return Err(format!(
                    "there is no ConfigMap {REPORTS_CONFIG_MAP}: install the chart sealane-cluster in the agent's version"
                ));
            }
            let params =
                PatchParams { field_manager: Some(MANAGER_NAME.to_owned()), ..PatchParams::default() };
            let patch = Patch::Merge(change);
            // After a write conflict, the ConfigMap is written again at the next interval.
            leader_request(
                &format!("write the ConfigMap {REPORTS_CONFIG_MAP}"),
                maps.patch(REPORTS_CONFIG_MAP, &params, &patch),
            )
            .await?;
        }
        parse_error.map_or(Ok(()), Err)
    }
}

/// The merge patch that sets a replica's report; `None` if it is current. An empty report removes the key.
fn merge_patch(texts: &BTreeMap<String, String>, replica: &str, text: &str) -> Option<Value> {
    let text = (!text.is_empty()).then_some(text);
    let is_current = texts.get(replica).map(String::as_str) == text;
    (!is_current).then(|| json!({ "data": { replica: text } }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{Method, Request, Response, StatusCode};
    use kube::client::Body;
    use std::convert::Infallible;
    use std::sync::{Arc, Mutex};

    #[test]
    fn replica_updates_its_own_key_and_removes_it_when_empty() {
        let texts = BTreeMap::from([("agent-1".to_owned(), "said".to_owned())]);
        let change = |replica, text| merge_patch(&texts, replica, text);
        assert_eq!(change("agent-1", "new"), Some(json!({ "data": { "agent-1": "new" } })));
        assert_eq!(change("agent-1", ""), Some(json!({ "data": { "agent-1": null } })));
        assert_eq!(change("agent-2", "said"), Some(json!({ "data": { "agent-2": "said" } })));
        assert_eq!((change("agent-1", "said"), change("agent-2", "")), (None, None));
    }

    /// A mock API server with the ConfigMap's data, and an optional error for the next write.
    #[derive(Default)]
    struct MockConfigMapServer {
        data: Option<Value>,
        refusal: Option<StatusCode>,
    }

    impl MockConfigMapServer {
        fn answer(&mut self, written: Option<Value>) -> (StatusCode, Value) {
            let refused = written.as_ref().and_then(|_| self.refusal.take());
            let missing = self.data.is_none().then_some(StatusCode::NOT_FOUND);
            if let Some(code) = refused.or(missing) {
                let reason = if code == StatusCode::CONFLICT { "Conflict" } else { "NotFound" };
                let status =
                    json!({"status": "Failure", "message": reason, "reason": reason, "code": code.as_u16()});
                return (code, status);
            }
            if let Some(written) = written {
                self.data = Some(written["data"].clone());
            }
            (StatusCode::OK, json!({"metadata": {"name": REPORTS_CONFIG_MAP}, "data": self.data}))
        }
    }

    #[tokio::test]
    async fn recreated_configmap_gets_the_current_report() {
        let server: Arc<Mutex<MockConfigMapServer>> = Arc::default();
        let state = server.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let state = state.clone();
            async move {
                let is_write = request.method() == Method::PATCH;
                let sent = request.into_body().collect_bytes().await.unwrap();
                let written = is_write.then(|| serde_json::from_slice(&sent).unwrap());
                let (status, answer) = state.lock().unwrap().answer(written);
                let mut response = Response::new(Body::from(answer.to_string().into_bytes()));
                *response.status_mut() = status;
                Ok::<_, Infallible>(response)
            }
        });
        let maps: Api<ConfigMap> = Api::namespaced(Client::new(service, "default"), "sealane-system");
        let called = encoding::tests::called();
        let exchange = ReplicaReportExchange {
            namespace: "sealane-system".parse().unwrap(),
            replica: "agent-1".to_owned(),
            proxies: watch::Sender::new(BTreeMap::from([(1, called)])).subscribe(),
            others: watch::Sender::default(),
        };
        let has_said = || {
            let data = server.lock().unwrap().data.clone();
            data.is_some_and(|data| data["agent-1"].is_string())
        };
        assert!(exchange.round(&maps).await.unwrap_err().starts_with("there is no ConfigMap"));
        for _ in 0..2 {
            *server.lock().unwrap() =
                MockConfigMapServer { data: Some(json!({})), refusal: Some(StatusCode::CONFLICT) };
            assert_eq!(exchange.round(&maps).await, Ok(()), "a conflict is no failure");
            assert!(!has_said());
            assert_eq!(exchange.round(&maps).await, Ok(()));
            assert!(has_said());
        }
    }
}
