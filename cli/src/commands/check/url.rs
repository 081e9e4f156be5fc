//! `sealane check URL`: judges the agents' explanation of a URL, and sends one GET for it.

use super::report::{CheckGroup, CheckOutcome, CheckResult};
use crate::commands::shares::ejection_line;
use crate::commands::stat::{explain_old_server, latency};
use anyhow::{Context, Result, ensure};
use http::{HeaderMap, StatusCode, header};
use sealane_api::access::AccessVerdict;
use sealane_api::ingress::{GatewayExplanation, UrlExplanation, UrlRequest};
use sealane_api::routes::BackendShare;
use sealane_client::rest::StatusClient;
use sealane_core::name::ClusterName;
use sealane_runtime::error_text::error_chain;
use sealane_runtime::file;
use sealane_runtime::native_roots::load_system_roots;
use sealane_trust::tls::web_client_provider;
use std::net::{AddrParseError, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CA_FILE_BYTES: u64 = 16 << 20;
/// The header in which a proxy says why it answered a request itself.
const PROXY_ERROR_HEADER: &str = "proxy-status";

/// The options of the request for a URL.
#[derive(Debug, Clone, clap::Args)]
pub struct UrlCheckArgs {
    /// Send the request for a URL to this address [default: the one in DNS].
    #[arg(long, value_name = "IP[:PORT]", requires = "service", value_parser = parse_address)]
    pub address: Option<SocketAddr>,
    /// Trust only the roots in this PEM file for a URL [default: the system's roots].
    #[arg(long, value_name = "FILE", requires = "service")]
    pub ca_file: Option<PathBuf>,
}

/// The port 0 stands for the URL's.
fn parse_address(text: &str) -> Result<SocketAddr, AddrParseError> {
    text.parse().or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, 0)))
}

pub(super) async fn groups(
    client: &StatusClient,
    url: &UrlRequest,
    cluster: Option<&ClusterName>,
    args: &UrlCheckArgs,
) -> Result<Vec<CheckGroup>> {
    let get = prepare_get(url, args).await?;
    let request = UrlRequest { cluster: cluster.map(ToString::to_string), ..url.clone() };
    let explained = client.explain_url(&request).await.map_err(explain_old_server)?;
    let mut access = explained.gateways.iter().flat_map(|gateway| {
        gateway
            .client_access
            .iter()
            .map(|one| one.verdict)
            .chain(gateway.access.iter().map(|one| one.verdict))
    });
    let is_conditional = access.any(|verdict| verdict == AccessVerdict::Conditional);
    Ok(vec![
        CheckGroup { name: "configuration", checks: configuration(url, &explained) },
        CheckGroup { name: "request", checks: vec![send(get, url, is_conditional).await] },
    ])
}

fn configuration(url: &UrlRequest, explained: &UrlExplanation) -> Vec<CheckResult> {
    let mut checks = Vec::from_iter(explained.gateways.iter().flat_map(gateway_checks));
    if checks.is_empty() {
        let hint = "compare the URL's scheme, host name and port with the listeners. If a load balancer maps the port, name the \
                    listener's in the URL, and the public one in --address";
        checks.push(CheckResult::failed(format!("no Gateway has a listener for {url}"), hint));
    }
    checks.extend(explained.notes.iter().map(|note| CheckResult::note(note, "")));
    checks.extend(explained.unlisted.iter().map(|one| {
        CheckResult::warning(format!("the Gateways of {} were not checked: {}", one.cluster, one.reason), "")
    }));
    checks
}

fn gateway_checks(found: &GatewayExplanation) -> Vec<CheckResult> {
    let GatewayExplanation { gateway, cluster, listener, route, .. } = found;
    let mut checks = vec![CheckResult::passed(format!(
        "Gateway {gateway} in {cluster} has the listener {listener} for it"
    ))];
    checks.extend(found.faults.iter().map(|fault| CheckResult::failed(fault, "")));
    checks.extend(found.certificates.iter().map(|certificate| {
        let text = format!(
            "the certificate in Secret {} is valid until {}",
            certificate.secret, certificate.not_after
        );
        if certificate.expiring { CheckResult::warning(text, "renew it") } else { CheckResult::passed(text) }
    }));
    checks.extend(found.client_access.iter().map(|one| access_check(one.verdict, one.message.clone())));
    checks.push(match route.backends.is_empty() {
        true => CheckResult::failed(
            &route.outcome,
            "`sealane explain` with this URL shows why, and `sealane routes` the refused routes",
        ),
        false => CheckResult::passed(&route.outcome),
    });
    checks.extend(route.backends.iter().filter(|share| share.percent > 0.0).map(backend_check));
    for one in &found.access {
        checks
            .push(access_check(one.verdict, format!("{} in {}: {}", one.service, one.cluster, one.message)));
    }
    checks.extend(found.ejections.iter().map(|ejection| CheckResult::warning(ejection_line(ejection), "")));
    checks.extend(found.notes.iter().map(|note| CheckResult::note(note, "")));
    checks
}

fn access_check(verdict: AccessVerdict, message: String) -> CheckResult {
    match verdict {
        AccessVerdict::Denied => CheckResult::failed(message, "`sealane policies --details` shows the rules"),
        AccessVerdict::Conditional | AccessVerdict::Audited => CheckResult::note(message, ""),
        AccessVerdict::Allowed => CheckResult::passed(message),
    }
}

fn backend_check(share: &BackendShare) -> CheckResult {
    let text = format!("{}, {}% of the requests: {}", share.backend, share.percent, share.destinations());
    match share.redirects || share.used_clusters().next().is_some() {
        true => CheckResult::passed(text),
        false => CheckResult::failed(
            text,
            "check the backend's pods, and the route's conditions in `sealane routes`",
        ),
    }
}

async fn prepare_get(url: &UrlRequest, args: &UrlCheckArgs) -> Result<reqwest::RequestBuilder> {
    // This fails only if a provider is installed already.
    let _ = web_client_provider().install_default();
    let mut builder = crate::http_resolver::client_builder()
        .user_agent("sealane")
        .http1_only()
        .redirect(reqwest::redirect::Policy::none())
        .timeout(REQUEST_TIMEOUT);
    let roots = if let Some(path) = &args.ca_file {
        let roots =
            reqwest::Certificate::from_pem_bundle(&file::read(path, MAX_CA_FILE_BYTES)?).unwrap_or_default();
        ensure!(!roots.is_empty(), "{} has no certificates in PEM format", path.display());
        roots
    } else {
        load_system_roots()
            .await
            .iter()
            .filter_map(|root| reqwest::Certificate::from_der(root).ok())
            .collect()
    };
    builder = builder.tls_certs_only(roots);
    let mut dialled = url.clone();
    if let Some(address) = args.address {
        let has_name = reqwest::Url::parse(&url.to_string())?.domain().is_some();
        ensure!(has_name, "--address needs a URL with a host name, not with an IP address");
        dialled.port = if address.port() == 0 { url.port } else { address.port() };
        builder = builder.no_proxy().resolve(&url.host, address);
    }
    let client = builder.build().context("cannot use the trusted roots")?;
    Ok(client.get(dialled.to_string()).header(header::HOST, url.authority()))
}

/// Reads only the response's head, because its body may be a stream without an end.
async fn send(get: reqwest::RequestBuilder, url: &UrlRequest, is_conditional: bool) -> CheckResult {
    let started = Instant::now();
    let response = match get.send().await {
        Ok(response) => response,
        Err(error) => {
            let hint = "check DNS, the load balancer and the Gateway's proxies. --address bypasses DNS, and --ca-file names a private CA";
            return CheckResult::failed(
                format!("GET {url} got no response: {}", error_chain(&error.without_url())),
                hint,
            );
        }
    };
    let took = latency(u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX));
    let peer = response.remote_addr().map(|peer| format!(" from {peer}")).unwrap_or_default();
    let (status, details) = (response.status(), describe_headers(response.headers()));
    let (outcome, hint) = judge_status(status, is_conditional);
    CheckResult::of(outcome, format!("GET {url} got {status}{peer} in {took}{details}"), hint)
}

fn describe_headers(headers: &HeaderMap) -> String {
    let describe = |name: &str| Some(format!("; {name}: {}", headers.get(name)?.to_str().ok()?));
    ["location", PROXY_ERROR_HEADER].into_iter().filter_map(describe).collect()
}

/// `is_conditional` says whether a policy admits only some clients.
fn judge_status(status: StatusCode, is_conditional: bool) -> (CheckOutcome, &'static str) {
    match status.as_u16() {
        ..=399 => (CheckOutcome::Passed, ""),
        401 | 403 if is_conditional => (
            CheckOutcome::Warning,
            "an AccessPolicy admits only some clients, so the application was not tested",
        ),
        _ => (CheckOutcome::Failed, "`sealane tap` for the backend shows who answers, and why"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::destination::Destination;
    use CheckOutcome::{Failed, Passed, Warning};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn the_get_keeps_its_host_at_another_address_and_follows_no_redirect() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let args = UrlCheckArgs { address: listener.local_addr().ok(), ca_file: None };
        let Ok(Destination::Url(url)) = "http://shop.localhost:8080/a?b".parse() else { panic!("not a URL") };
        for (status, is_conditional, expected) in
            [(302, false, Passed), (401, true, Warning), (401, false, Failed), (503, true, Failed)]
        {
            let get = prepare_get(&url, &args).await.unwrap();
            let serve = async {
                let (mut stream, mut head) = (listener.accept().await.unwrap().0, String::new());
                while !head.ends_with("\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap().into());
                }
                stream
                    .write_all(format!("HTTP/1.1 {status} X\r\nlocation: /c\r\n\r\n").as_bytes())
                    .await
                    .unwrap();
                head
            };
            let (head, check) = tokio::join!(serve, send(get, &url, is_conditional));
            assert!(
                head.starts_with("GET /a?b ") && head.contains("host: shop.localhost:8080\r\n"),
                "{head}"
            );
            assert!(check.result == expected && check.found.ends_with("location: /c"), "{check:?}");
        }
    }

    #[test]
    fn a_backend_without_endpoints_fails_and_a_redirect_passes() {
        let outcome =
            |redirects| backend_check(&BackendShare { redirects, ..BackendShare::default() }).result;
        assert_eq!([false, true].map(outcome), [Failed, Passed]);
    }
}
