//! The supervisor's stream to the agent: it receives the node's pods, and reports their workers.

use crate::context::NodeContext;
use anyhow::{Context, Result};
use sealane_core::identity::SpiffeId;
use sealane_proto::agent::v1::node_client::NodeClient;
use sealane_proto::agent::v1::node_request::Kind;
use sealane_proto::agent::v1::{NodeHello, NodePods, NodeRequest};
use sealane_runtime::backoff::{Backoff, Jitter};
use sealane_runtime::error_text::error_chain;
use sealane_runtime::file;
use sealane_runtime::grpc::{DialOptions, channel};
use sealane_trust::bundle::Bundle;
use sealane_trust::tls::{self, TrustDomainPolicy};
use sealane_trust::{oidc, pem};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::WatchStream;

const INITIAL_RECONNECT_BACKOFF: Duration = Duration::from_millis(200);
const MAX_RECONNECT_BACKOFF: Duration = Duration::from_secs(5);

/// Publishes each list of pods, forever. The last one stays while the agent is unreachable.
pub(crate) async fn run(node: Arc<NodeContext>, pods: watch::Sender<NodePods>) {
    let mut backoff =
        Backoff::new(INITIAL_RECONNECT_BACKOFF, MAX_RECONNECT_BACKOFF).with_jitter(Jitter::Equal);
    let mut last_error = String::new();
    loop {
        let on_list = |list| {
            backoff.reset();
            pods.send_replace(list);
        };
        let Err(error) = stream(&node, on_list).await;
        let error = error_chain(error.as_ref());
        if error != last_error || backoff.failures() == 0 {
            tracing::warn!(error, "no stream from the agent; the enrolled pods stay as they are");
        }
        last_error = error;
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

async fn stream(node: &NodeContext, mut on_list: impl FnMut(NodePods)) -> Result<Infallible> {
    // The kubelet replaces both files.
    let token =
        file::read_text(&node.args.service_account_token_file, oidc::MAX_TOKEN as u64)?.trim().to_owned();
    let roots = Bundle::from_roots(pem::certificates(&file::read(
        &node.args.agent_root_file,
        pem::MAX_PEM as u64,
    )?)?)?;
    let agent = SpiffeId::cluster_agent(roots.trust_domain());
    let policy = Arc::new(TrustDomainPolicy::matching(roots, move |svid| svid.spiffe_id == agent));
    let tls = tls::client_config(None, policy, &[tls::ALPN_H2]);
    let channel = channel(std::slice::from_ref(&node.args.agent), tls, &DialOptions::default())?;
    let hello = Kind::Hello(NodeHello { hello: Some(sealane_proto::hello::hello(None)), token });
    let reports = WatchStream::new(node.report.subscribe()).map(Kind::Report);
    let requests = tokio_stream::once(hello).chain(reports).map(|kind| NodeRequest { kind: Some(kind) });
    let mut lists = NodeClient::new(channel).watch(requests).await?.into_inner();
    loop {
        on_list(lists.message().await?.context("the agent ended the stream")?);
    }
}
