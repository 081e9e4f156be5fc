//! A test call for `sealane check`. The proxy is its own client, and serves that client with the code for an application's request.
//!
//! Invariant: a test call follows routes, TrafficPolicies and ejections, but it ejects nothing, and counts as no request.

mod outside;
mod request;
mod target;
mod trace;
mod verdict;

use super::call::DelegatedCaller;
use super::endpoint_watch;
use super::http::DelegatedClient;
use super::http::test_client::TestClient;
use super::inspection::Inspection;
use super::test_observer::{StepFailure, TestCallObserver, TestStep};
use crate::config::workload_index::SourceWorkload;
use crate::context::ProxyContext;
use crate::identity::{DelegatedCertError, expiry_message};
pub(crate) use outside::TestHost;
use sealane_core::name::ServiceKey;
use sealane_proto::summary::v1::{Hops, TestCallFailureReason};
use sealane_trust::clock;
use std::sync::Arc;
use std::time::Duration;
pub(crate) use target::TestCallRequest;
use target::TestTarget;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use trace::TestCallTrace;

/// Total timeout of a test call. The agent's timeout is slightly longer.
const TEST_CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout for all attempts, including the response.
const ATTEMPTS_TIMEOUT: Duration = Duration::from_secs(15);

/// Why a gateway has no identity for a test call.
#[derive(Debug, thiserror::Error)]
enum TestCallerError {
    #[error("the gateway knows no pod in this cluster to call on behalf of")]
    NoWorkload,
    #[error("no certificate to call on behalf of {workload}: {cause}")]
    NoCertificate { workload: SourceWorkload, cause: DelegatedCertError },
}

/// Makes a test call, and reports its steps.
pub(crate) async fn call(context: &Arc<ProxyContext>, request: &TestCallRequest) -> Hops {
    let mut trace = TestCallTrace::default();
    let result = timeout(TEST_CALL_TIMEOUT, Box::pin(run(context, request, &mut trace))).await;
    reply(context, trace, result)
}

/// Makes a test connection to an outside host, and reports its steps.
pub(crate) async fn connect_outside(context: &ProxyContext, host: TestHost, port: u16) -> Hops {
    let mut trace = TestCallTrace::default();
    let result = timeout(TEST_CALL_TIMEOUT, Box::pin(outside::run(context, host, port, &mut trace))).await;
    reply(context, trace, result)
}

fn reply(
    context: &ProxyContext,
    trace: TestCallTrace,
    result: Result<Result<(), StepFailure>, Elapsed>,
) -> Hops {
    let failure = result.map_or_else(|_| Some(timed_out(TestStep::Timeout, TEST_CALL_TIMEOUT)), Result::err);
    trace.into_reply(context.identity.current().spiffe_id.to_string(), failure)
}

fn timed_out(step: TestStep, after: Duration) -> StepFailure {
    StepFailure::new(step, format!("no response within {} s", after.as_secs()))
}

async fn run(
    context: &Arc<ProxyContext>,
    request: &TestCallRequest,
    trace: &mut TestCallTrace,
) -> Result<(), StepFailure> {
    wait_for_configuration(context, request).await;
    let snapshot = context.current.load();
    trace.add(TestStep::View, format!("revision {}", snapshot.revision), Duration::ZERO);
    let target = TestTarget::resolve(&snapshot, request, context.delegated_certs.is_some());
    let target = target.map_err(|error| StepFailure::new(TestStep::View, error))?;
    let delegated = delegated_client(context, &request.service).await;
    let delegated = delegated.map_err(|error| StepFailure::new(TestStep::Identity, error))?;
    let own = delegated.as_ref().map_or(&context.identity, |client| &client.caller.identity).current();
    trace.add(TestStep::Identity, &own.spiffe_id, Duration::ZERO);
    if let Some(why) = expiry_message(&own, clock::now()) {
        return Err(StepFailure::new(TestStep::Identity, why));
    }

    let observer = Arc::new(TestCallObserver::default());
    let mut client = TestClient::new(
        context,
        &target.destination,
        request.service.clone(),
        delegated,
        Arc::clone(&observer),
    );
    client.preset = target.preset_backend(&snapshot, client.address_hash()).map_err(|error| {
        StepFailure::new(TestStep::Route, error).with_reason(TestCallFailureReason::CallingProxyError)
    })?;
    let Some(path) = &request.http_path else {
        let connected = timeout(ATTEMPTS_TIMEOUT, client.connect()).await;
        let seen = observer.take();
        trace.add_path(&target, &seen)?;
        connected.map_err(|_| timed_out(TestStep::Timeout, ATTEMPTS_TIMEOUT))?;
        let step = if seen.reached.is_some() { TestStep::Application } else { TestStep::Endpoint };
        return seen.own_error.map_or(Ok(()), |error| Err(StepFailure::new(step, error.details())));
    };
    let response = timeout(ATTEMPTS_TIMEOUT, request::send(&client, &target, path)).await;
    let seen = observer.take();
    trace.add_path(&target, &seen)?;
    let response = response.map_err(|_| timed_out(TestStep::Answer, ATTEMPTS_TIMEOUT))?;
    let response = response.map_err(|error| StepFailure::new(TestStep::Answer, error))?;
    let answer = verdict::judge(target.protocol(), &seen, response.serving_status)?;
    trace.add(TestStep::Answer, answer, response.latency);
    Ok(())
}

/// Waits for what a proxy fetches when an application first calls the service: the import, and the endpoints behind gateways.
async fn wait_for_configuration(context: &ProxyContext, request: &TestCallRequest) {
    if context.current.load().looks_up_imports() {
        let mut changes = context.current.changes();
        let arrived = changes.wait_for(|_| context.current.load().outbound.contains_key(&request.service));
        // The agent sends nothing for a service that is not imported. The next step reports that.
        drop(tokio::time::timeout(super::lookup::LOOKUP_TIMEOUT, arrived).await);
    }
    let Ok(target) = TestTarget::resolve(&context.current.load(), request, false) else { return };
    if Inspection::of(&target.port) != Inspection::Http {
        endpoint_watch::sync_for_opaque(context, &target.destination).await;
    } else if let Some(watch) = endpoint_watch::acquire(context, &target.destination).await {
        watch.wait_synced().await;
    }
}

/// In a gateway, picks a workload with a pod in this cluster and gets its delegated identity.
async fn delegated_client(
    context: &ProxyContext,
    service: &ServiceKey,
) -> Result<Option<Arc<DelegatedClient>>, TestCallerError> {
    let Some(certs) = context.delegated_certs.clone() else { return Ok(None) };
    let workload = context.current.origins.example(&service.namespace).ok_or(TestCallerError::NoWorkload)?;
    let identity = certs.get(&workload).await;
    let identity =
        identity.map_err(|cause| TestCallerError::NoCertificate { workload: workload.clone(), cause })?;
    let caller = DelegatedCaller { identity, source: None, revoked: CancellationToken::new() };
    Ok(Some(Arc::new(DelegatedClient { caller, workload, certs })))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::tests::{ProxyChain, TestProxy, closed_address, listener, service};
    use std::net::SocketAddr;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    fn test_request(http_path: Option<&str>) -> TestCallRequest {
        TestCallRequest {
            service: service(),
            port: None,
            cluster: None,
            http_path: http_path.map(str::to_owned),
        }
    }

    /// Makes a test call. Returns the names of its steps, and why the last one failed.
    async fn steps(proxy: &TestProxy, target: &TestCallRequest) -> (Vec<String>, String) {
        let hops = call(&proxy.context, target).await.hops;
        let failed = hops.last().unwrap().failed.clone();
        (hops.into_iter().map(|hop| hop.name).collect(), failed)
    }

    #[tokio::test]
    async fn test_call_reaches_application_without_sending_data() {
        let (listener, app) = listener().await;
        let chain = ProxyChain::to(app).await;
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut message = Vec::new();
            stream.read_to_end(&mut message).await.unwrap();
            message
        });
        let (names, failed) = steps(&chain.client, &test_request(None)).await;
        assert_eq!(names, ["view", "identity", "route", "place", "connection", "encryption", "application"]);
        assert_eq!((failed.as_str(), server.await.unwrap()), ("", Vec::new()));
        assert_eq!(chain.client.connections("probe", 1).await[0]["result"], "closed");
    }

    /// Starts an application that responds to one request with `line`.
    async fn answering(line: &'static str) -> SocketAddr {
        let (listener, address) = listener().await;
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0u8; 1024];
            let n = stream.read(&mut request).await.unwrap();
            assert!(request[..n].starts_with(b"GET / HTTP/1.1\r\n"));
            stream.write_all(format!("{line}\r\n\r\n").as_bytes()).await.unwrap();
        });
        address
    }

    #[tokio::test]
    async fn http_test_call_reports_status_line() {
        let chain = ProxyChain::to(answering("HTTP/1.1 200 OK").await).await;
        let (names, failed) = steps(&chain.client, &test_request(Some("/"))).await;
        assert_eq!((names.last().map(String::as_str), failed.as_str()), (Some("answer"), ""));
        let chain = ProxyChain::to(answering("HTTP/1.1 503 Busy").await).await;
        let (_, failed) = steps(&chain.client, &test_request(Some("/"))).await;
        assert_eq!(failed, "the application answered HTTP/1.1 503 Service Unavailable");
    }

    #[tokio::test]
    async fn trace_ends_at_first_failed_step() {
        let chain = ProxyChain::to(closed_address()).await;
        let (names, failed) = steps(&chain.client, &test_request(None)).await;
        assert_eq!(names, ["view", "identity", "route", "place", "connection", "application"]);
        assert!(failed.contains("accepts no connections on its port"), "{failed}");

        let unknown = TestCallRequest { service: "shop/none".parse().unwrap(), ..test_request(None) };
        let (names, failed) = steps(&chain.client, &unknown).await;
        assert_eq!(names, ["view"]);
        assert!(failed.contains("does not import shop/none"), "{failed}");
        let elsewhere = TestCallRequest { cluster: Some("north".parse().unwrap()), ..test_request(None) };
        assert!(steps(&chain.client, &elsewhere).await.1.contains("no way to shop/cart in north"));
        let port = TestCallRequest { port: Some(81), ..test_request(None) };
        assert_eq!(
            steps(&chain.client, &port).await.1,
            "shop/cart has no port 81; its ports are 80. Call one of them, or declare the port in the Service"
        );
    }
}
