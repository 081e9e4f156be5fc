//! The X.509 part of the SPIFFE Workload API, for an application that does its own TLS.
//!
//! Access to the socket is the only authentication: the application gets the proxy's own certificate and key.

use crate::context::ProxyContext;
use anyhow::{Context as _, ensure};
use futures::stream::{self, BoxStream, StreamExt};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use sealane_proto::workload::v1 as wire;
use sealane_proto::workload::v1::spiffe_workload_api_server::{SpiffeWorkloadApi, SpiffeWorkloadApiServer};
use sealane_runtime::aligned_timer;
use sealane_runtime::descriptor_channel::DescriptorChannel;
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::{Request, Response, Status};

/// The standard requires this header, so that a forged HTTP request cannot fetch the key.
const SECURITY_HEADER: &str = "workload.spiffe.io";
const MAX_CONNECTIONS: usize = 64;
const MAX_STREAMS_PER_CONNECTION: u32 = 16;
/// How often a stream looks for a renewed certificate, new roots and expired roots.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Binds the socket, and replaces one that a former process left. The folder's permissions decide who may connect.
pub(crate) fn bind(path: &Path) -> anyhow::Result<UnixListener> {
    let bound = || {
        ensure!(!path.starts_with("unix:"), "give a file's path, without unix://");
        if let Ok(file) = fs::symlink_metadata(path) {
            ensure!(
                file.file_type().is_socket(),
                "it exists, and is not a socket: give the path of a new file"
            );
            ensure!(std::os::unix::net::UnixStream::connect(path).is_err(), "another process listens there");
            fs::remove_file(path)?;
        }
        let listener = UnixListener::bind(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o666))?;
        Ok(listener)
    };
    bound().with_context(|| format!("--workload-api: cannot listen on {}", path.display()))
}

/// Serves the API of a worker on the listener in its supervisor's last message, if that has one.
pub(crate) async fn serve_received(context: Arc<ProxyContext>, channel: Arc<DescriptorChannel>) {
    let mut server = JoinSet::new();
    while let Ok((_, mut listeners)) = channel.receive().await {
        server.shutdown().await;
        match listeners.pop().map(|listener| UnixListener::from_std(listener.into())) {
            Some(Ok(listener)) => drop(server.spawn(serve(Arc::clone(&context), listener))),
            Some(Err(error)) => tracing::warn!(%error, "the Workload API cannot use its listener"),
            None => {}
        }
    }
}

/// Serves the API until it is dropped.
pub(crate) async fn serve(context: Arc<ProxyContext>, listener: UnixListener) {
    let service = TowerToHyperService::new(SpiffeWorkloadApiServer::new(WorkloadApi(context)));
    let mut http2 = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    http2.max_concurrent_streams(MAX_STREAMS_PER_CONNECTION);
    let mut connections = JoinSet::new();
    loop {
        let accepted = listener.accept().await;
        while connections.try_join_next().is_some() {}
        match accepted {
            Ok((stream, _)) if connections.len() < MAX_CONNECTIONS => {
                // Some gRPC clients send the socket's path as the authority.
                let stream = sealane_http::http2::accept_any_authority(stream);
                connections.spawn(http2.serve_connection(TokioIo::new(stream), service.clone()));
            }
            Ok(_) => tracing::warn!(limit = MAX_CONNECTIONS, "the Workload API has too many connections"),
            Err(error) => {
                tracing::warn!(%error, "the Workload API cannot accept a connection");
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}

struct WorkloadApi(Arc<ProxyContext>);

type Updates<T> = BoxStream<'static, Result<T, Status>>;

impl WorkloadApi {
    /// Streams the current response, and each change of it.
    fn watch<R, T: Clone + PartialEq + Send + 'static>(
        &self,
        request: &Request<R>,
        current: fn(&ProxyContext) -> Option<T>,
    ) -> Result<Response<Updates<T>>, Status> {
        if request.metadata().get(SECURITY_HEADER).is_none_or(|value| value != "true") {
            return Err(Status::invalid_argument(format!("the header {SECURITY_HEADER}: true is missing")));
        }
        let updates = stream::unfold((Arc::clone(&self.0), None), move |(context, sent)| async move {
            loop {
                match current(&context).filter(|response| Some(response) != sent.as_ref()) {
                    Some(response) => return Some((Ok(response.clone()), (context, Some(response)))),
                    None => aligned_timer::tick(POLL_INTERVAL).await,
                }
            }
        });
        Ok(Response::new(updates.boxed()))
    }
}

#[tonic::async_trait]
impl SpiffeWorkloadApi for WorkloadApi {
    type FetchX509SVIDStream = Updates<wire::X509svidResponse>;
    type FetchX509BundlesStream = Updates<wire::X509BundlesResponse>;

    async fn fetch_x509svid(
        &self,
        request: Request<wire::X509svidRequest>,
    ) -> Result<Response<Self::FetchX509SVIDStream>, Status> {
        self.watch(&request, svid_response)
    }

    async fn fetch_x509_bundles(
        &self,
        request: Request<wire::X509BundlesRequest>,
    ) -> Result<Response<Self::FetchX509BundlesStream>, Status> {
        self.watch(&request, |context| Some(wire::X509BundlesResponse { bundles: bundles(context) }))
    }
}

/// The sidecar's certificate with all bundles; `None` until the own cluster's bundle is known.
fn svid_response(context: &ProxyContext) -> Option<wire::X509svidResponse> {
    let ((chain, key), id) = (context.identity.export(), context.identity.current().spiffe_id);
    let mut federated_bundles = bundles(context);
    let svid = wire::X509svid {
        spiffe_id: id.to_string(),
        x509_svid: chain.iter().flat_map(|certificate| certificate.iter().copied()).collect(),
        x509_svid_key: key.to_pkcs8_der().to_vec(),
        bundle: federated_bundles.remove(&format!("spiffe://{}", id.trust_domain()))?,
    };
    Some(wire::X509svidResponse { svids: vec![svid], federated_bundles })
}

/// The trusted roots of each peer's trust domain. A bundle cannot express an identity grant, so a peer that has one is left out.
fn bundles(context: &ProxyContext) -> BTreeMap<String, Vec<u8>> {
    let (snapshot, now) = (context.current.load(), clock::now());
    let unrestricted = snapshot.peers.values().filter(|peer| peer.identities.is_all());
    let bundles = unrestricted.filter_map(|peer| peer.bundle.as_ref()).map(|bundle| {
        let roots: Vec<u8> = bundle.roots_at(now).flat_map(|root| root.iter().copied()).collect();
        (format!("spiffe://{}", bundle.trust_domain()), roots)
    });
    bundles.filter(|(_, roots)| !roots.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::items::ConfigItem;
    use crate::role::tests::wait::WAIT_TIMEOUT;
    use crate::role::tests::{TestCluster, TestProxy, context};
    use std::os::fd::AsFd;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixStream;

    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;

    fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream], payload].concat()
    }

    #[tokio::test]
    async fn application_gets_no_bundle_of_a_cluster_with_an_identity_grant() {
        let (east, west) = (TestCluster::new("east"), TestCluster::new("west"));
        let mut proxy = TestProxy::new(&east, "ns/shop/sa/web");
        proxy.apply(vec![ConfigItem::Peer(east.peer(true)), west.granted(&["shop"])]);
        assert_eq!(Vec::from_iter(bundles(&proxy.context).into_keys()), ["spiffe://east.test"]);
    }

    #[tokio::test]
    async fn client_may_send_the_socket_path_as_the_authority() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        tokio::spawn(serve(context(Vec::new()), bind(&path).unwrap()));
        fetch_bundles(&path).await;
    }

    #[tokio::test]
    async fn worker_serves_on_a_received_listener_until_it_is_withdrawn() {
        let (folder, (supervisor, theirs)) =
            (tempfile::tempdir().unwrap(), DescriptorChannel::pair().unwrap());
        let path = folder.path().join("socket");
        tokio::spawn(serve_received(context(Vec::new()), Arc::new(DescriptorChannel::new(theirs).unwrap())));
        supervisor.send(&[], &[bind(&path).unwrap().as_fd()]).await.unwrap();
        let mut client = fetch_bundles(&path).await;
        supervisor.send(&[], &[]).await.unwrap();
        assert!(tokio::time::timeout(WAIT_TIMEOUT, client.read_to_end(&mut Vec::new())).await.is_ok());
    }

    /// Asserts that the API answers, and returns the connection with the open stream.
    async fn fetch_bundles(path: &Path) -> UnixStream {
        let block = b"\x83\x86\x41\x0b/run/socket\x04\x23/SpiffeWorkloadAPI/FetchX509Bundles\x00\x12workload.spiffe.io\x04true";
        let call = [frame(SETTINGS, 0, 0, &[]), frame(HEADERS, 4, 1, block), frame(DATA, 1, 1, &[0; 5])];
        let mut client = UnixStream::connect(path).await.unwrap();
        client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        client.write_all(&call.concat()).await.unwrap();
        // The response has a head that does not end the stream, and then a message.
        for expected in [[HEADERS, 4], [DATA, 0]] {
            let mut header = [0; 9];
            while header[8] != 1 {
                client.read_exact(&mut header).await.unwrap();
                let length = u16::from_be_bytes([header[1], header[2]]);
                client.read_exact(&mut vec![0; length.into()]).await.unwrap();
            }
            assert_eq!(header[3..5], expected);
        }
        client
    }
}
