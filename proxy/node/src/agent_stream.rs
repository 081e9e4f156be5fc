//! The supervisor's streams to the agent: it receives the node's pods and the imports, and reports the pods' workers.

use crate::context::NodeContext;
use crate::imports::MAX_IMPORTS_BYTES;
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
use tonic::transport::Channel;

const INITIAL_RECONNECT_BACKOFF: Duration = Duration::from_millis(200);
const MAX_RECONNECT_BACKOFF: Duration = Duration::from_secs(5);
const ENDED: &str = "the agent ended the stream";

/// Publishes each list of pods, and stores the imports, forever. The last ones stay while the agent is unreachable.
pub(crate) async fn run(node: Arc<NodeContext>, pods: watch::Sender<NodePods>) {
    tokio::join!(reconnect(&node, AgentStream::Pods(&pods)), reconnect(&node, AgentStream::Imports));
}

/// The streams are separate, because an older agent serves no imports.
#[derive(Clone, Copy)]
enum AgentStream<'a> {
    Pods(&'a watch::Sender<NodePods>),
    Imports,
}

/// Runs a stream again after each failure. The stream resets the backoff once it works.
async fn reconnect(node: &NodeContext, stream: AgentStream<'_>) {
    let mut backoff =
        Backoff::new(INITIAL_RECONNECT_BACKOFF, MAX_RECONNECT_BACKOFF).with_jitter(Jitter::Equal);
    let mut last_error = String::new();
    loop {
        let (name, Err(error)) = match stream {
            AgentStream::Pods(pods) => ("pods", stream_pods(node, pods, &mut backoff).await),
            AgentStream::Imports => ("imports", stream_imports(node, &mut backoff).await),
        };
        let error = error_chain(error.as_ref());
        if error != last_error || backoff.failures() == 0 {
            tracing::warn!(stream = name, error, "no stream from the agent; its last state stays in use");
        }
        last_error = error;
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

fn connect(node: &NodeContext) -> Result<(NodeClient<Channel>, NodeHello)> {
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
    let client = NodeClient::new(channel).max_decoding_message_size(MAX_IMPORTS_BYTES);
    Ok((client, NodeHello { hello: Some(sealane_proto::hello::hello(None)), token }))
}

async fn stream_pods(
    node: &NodeContext,
    pods: &watch::Sender<NodePods>,
    backoff: &mut Backoff,
) -> Result<Infallible> {
    let (mut client, hello) = connect(node)?;
    let reports = WatchStream::new(node.report.subscribe()).map(Kind::Report);
    let requests = tokio_stream::once(Kind::Hello(hello)).chain(reports);
    let mut lists = client.watch(requests.map(|kind| NodeRequest { kind: Some(kind) })).await?.into_inner();
    loop {
        pods.send_replace(lists.message().await?.context(ENDED)?);
        backoff.reset();
    }
}

async fn stream_imports(node: &NodeContext, backoff: &mut Backoff) -> Result<Infallible> {
    let (mut client, hello) = connect(node)?;
    let mut changes = client.watch_imports(hello).await?.into_inner();
    node.imports.replace(changes.message().await?.context(ENDED)?);
    backoff.reset();
    loop {
        node.imports.update(changes.message().await?.context(ENDED)?);
    }
}
