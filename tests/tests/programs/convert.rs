//! Runs the traffic tasks of Istio and Linkerd through `sealane convert` and real proxies. The crate's tests cover the fields.

use anyhow::{Context, Result, ensure};
use futures::stream::{FuturesUnordered, StreamExt};
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, wait};
use sealane_tests::{WAIT_TIMEOUT, beside_others, in_lab, namespace};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

const CLUSTER_IP: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 50);
const APP_PORT: u16 = 8080;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const BASE: &str = "
{apiVersion: v1, kind: Service, metadata: {name: cart, annotations: {ANNOTATIONS}},
 spec: {selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 8080}]}}
---
{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: versions},
 spec: {host: cart, subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}]}}
";
const SERVER: &str = "policy.linkerd.io/v1beta3 Server {podSelector: {}, port: 8080}";

/// The requests that the applications have seen, as `POD PATH`.
type SeenRequests = Arc<Mutex<Vec<String>>>;

/// Answers with the pod's name. `/slow` never answers, a path below `/flaky` fails the first time, and `/broken`
/// fails in `v2`.
async fn answer(stream: TcpStream, pod: &str, seen: SeenRequests) -> Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(stream.read_line(&mut head).await? > 0, "the request is incomplete");
    }
    let path = head.split(' ').nth(1).context("no path")?;
    let is_repeat = {
        let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.push(format!("{pod} {path}"));
        seen.iter().filter(|request| request.ends_with(&format!(" {path}"))).count() > 1
    };
    if path == "/slow" {
        return Ok(stream.read_to_string(&mut String::new()).await.map(drop)?);
    }
    let status = match path {
        "/broken" if pod == "v2" => 500,
        _ if path.starts_with("/flaky") && !is_repeat => 503,
        _ => 200,
    };
    let response =
        format!("HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{pod}", pod.len());
    Ok(stream.write_all(response.as_bytes()).await?)
}

/// Sends `METHOD PATH [USER]`, and returns the pod that answered, or else the status.
async fn call(request: &str) -> Result<String> {
    let words: Vec<&str> = request.split(' ').collect();
    let user = words.get(2).map(|user| format!("user: {user}\r\n")).unwrap_or_default();
    let mut stream = TcpStream::connect((CLUSTER_IP, 80)).await?;
    let head = format!("{} {} HTTP/1.1\r\nhost: cart\r\nconnection: close\r\n{user}\r\n", words[0], words[1]);
    stream.write_all(head.as_bytes()).await?;
    let mut response = String::new();
    tokio::time::timeout(REQUEST_TIMEOUT, stream.read_to_string(&mut response)).await??;
    let status = response.split(' ').nth(1).context("no response")?;
    Ok(if status == "200" { response.rsplit('\n').next().unwrap_or_default() } else { status }.to_owned())
}

struct Shop<'a> {
    lab: &'a LocalLab,
    cluster: LabCluster,
    seen: SeenRequests,
}

impl Shop<'_> {
    /// Converts and applies objects of the form `VERSION KIND SPEC`, in place of the last ones.
    async fn convert(&self, annotations: &str, objects: &[&str]) -> Result<()> {
        let mut input = BASE.replace("ANNOTATIONS", annotations);
        for object in objects {
            let [version, kind, spec] = object.splitn(3, ' ').collect::<Vec<_>>()[..] else {
                anyhow::bail!("{object}")
            };
            let name = if kind == "ServiceProfile" { "cart.shop.svc.cluster.local" } else { "cart" };
            input += &format!(
                "---\n{{apiVersion: {version}, kind: {kind}, metadata: {{name: {name}}}, spec: {spec}}}\n"
            );
        }
        let file = self.lab.path().join("input.yaml").to_string_lossy().into_owned();
        std::fs::write(&file, input)?;
        let output = self.lab.launcher().run(&["convert", "-n", "shop", "-f", &file]).await?;
        let mut applied = Vec::new();
        for document in output.split("---\n").skip(1) {
            let mut object: Value = serde_saphyr::from_str(document)?;
            // Do for a subset's Service what Kubernetes would.
            if let Some(version) = object["spec"]["selector"]["version"].as_str() {
                self.cluster.add_endpoint(
                    object["metadata"]["name"].as_str().context("no name")?,
                    version,
                    APP_PORT,
                )?;
                object["spec"]["clusterIP"] = json!(format!("10.96.0.5{}", &version[1..]));
            }
            applied.push(object.to_string());
        }
        self.cluster.apply("converted", &applied.join("\n---\n"))
    }

    /// Waits until eight requests of each kind get all these answers, and no other. `N` in a path is a new number each time.
    async fn expect(&self, cases: &[(&str, &str)]) -> Result<()> {
        wait::until_true(&format!("{cases:?}"), WAIT_TIMEOUT, async || {
            for (request, expected) in cases {
                let mut answers = BTreeSet::new();
                for _ in 0..8 {
                    let number = self.seen.lock().unwrap_or_else(PoisonError::into_inner).len();
                    answers.insert(call(&request.replace("/N", &format!("/{number}"))).await?);
                }
                ensure!(answers.iter().eq(expected.split(' ')), "{request} gets {answers:?}");
            }
            Ok(true)
        })
        .await
        .map(drop)
    }

    async fn virtual_service(&self, rules: &str) -> Result<()> {
        let rules = rules.replace("V1", "{host: cart, subset: v1}").replace("V2", "{host: cart, subset: v2}");
        self.convert(
            "",
            &[&format!("networking.istio.io/v1 VirtualService {{hosts: [cart], http: [{rules}]}}")],
        )
        .await
    }
}

async fn istio_tasks(shop: &Shop<'_>) -> Result<()> {
    // The first rule wins, although the second is more specific.
    shop.virtual_service(
        "{match: [{headers: {user: {exact: ada}}}], route: [{destination: V2}]},
         {match: [{uri: {prefix: /api}}], route: [{destination: V1}]},
         {route: [{destination: V1, weight: 50}, {destination: V2, weight: 50}]}",
    )
    .await?;
    shop.expect(&[("GET /api ada", "v2"), ("GET /apis bob", "v1"), ("GET /", "v1 v2")]).await?;
    shop.virtual_service(
        "{match: [{headers: {user: {exact: ada}}}], fault: {abort: {httpStatus: 500, percentage: {value: 100}}}, route: [{destination: V1}]},
         {match: [{uri: {exact: /slow}}], timeout: 0.05s, route: [{destination: V1}]},
         {route: [{destination: V1}], mirror: V2}",
    )
    .await?;
    shop.expect(&[("GET / ada", "500"), ("GET /slow", "504"), ("GET /mirrored", "v1")]).await?;
    let is_mirrored = async || {
        Ok(shop.seen.lock().unwrap_or_else(PoisonError::into_inner).iter().any(|it| it == "v2 /mirrored"))
    };
    wait::until_true("v2 gets a copy", WAIT_TIMEOUT, is_mirrored).await?;

    let pool = "{connectionPool: {tcp: {maxConnections: 1}, http: {http1MaxPendingRequests: 1}}}";
    shop.convert(
        "",
        &[&format!("networking.istio.io/v1 DestinationRule {{host: cart, trafficPolicy: {pool}}}")],
    )
    .await?;
    shop.expect(&[("GET / ada", "v1 v2")]).await?;
    let mut slow: FuturesUnordered<_> = (0..3).map(|_| call("GET /slow")).collect();
    ensure!(slow.next().await.context("no call")?? == "503", "the third request must overflow the queue");
    drop(slow);

    shop.convert("", &["security.istio.io/v1 AuthorizationPolicy {}"]).await?;
    shop.expect(&[("GET /", "403")]).await?;
    let rules = "[{from: [{source: {principals: [cluster.local/ns/shop/sa/caller]}}], to: [{operation: {methods: [GET]}}]},
        {from: [{source: {namespaces: [bank]}}]}]";
    shop.convert("", &[&format!("security.istio.io/v1 AuthorizationPolicy {{rules: {rules}}}")]).await?;
    shop.expect(&[("GET /", "v1 v2"), ("DELETE /", "403")]).await
}

async fn linkerd_tasks(shop: &Shop<'_>) -> Result<()> {
    let route = "policy.linkerd.io/v1beta3 HTTPRoute {parentRefs: [{group: core, kind: Service, name: cart, port: 80}], rules: [
        {matches: [{headers: [{name: user, value: ada}]}], backendRefs: [{name: cart-v2, port: 80}]}, {}]}";
    shop.convert("retry.linkerd.io/http: 5xx, timeout.linkerd.io/request: 300ms", &[route]).await?;
    // Wait for each case alone: repeating the failures of the first would keep the load balancer away from v2.
    for case in [("GET /flaky/N ada", "v2"), ("GET /", "v1 v2"), ("GET /slow", "504")] {
        shop.expect(&[case]).await?;
    }
    let profile = "linkerd.io/v1alpha2 ServiceProfile {dstOverrides: [{authority: cart-v1.shop.svc.cluster.local:80, weight: 1}],
        routes: [{name: get, condition: {method: GET, pathRegex: '/flaky/[0-9]+'}, isRetryable: true}]}";
    shop.convert("", &[profile]).await?;
    shop.expect(&[("GET /flaky/N", "v1"), ("GET /", "v1")]).await?;
    let split = "split.smi-spec.io/v1alpha1 TrafficSplit {service: cart, backends: [{service: cart-v1, weight: 0m}, {service: cart-v2, weight: 500m}]}";
    shop.convert("", &[SERVER, split]).await?;
    shop.expect(&[("GET /", "403")]).await?;
    let authorization = "policy.linkerd.io/v1alpha1 AuthorizationPolicy {targetRef: {group: policy.linkerd.io, kind: Server, name: cart},
        requiredAuthenticationRefs: [{kind: ServiceAccount, name: caller}]}";
    shop.convert("", &[SERVER, authorization, split]).await?;
    shop.expect(&[("GET /", "v2")]).await?;

    // Linkerd injects faults by sending a share of the requests to a backend that fails.
    let faults = "policy.linkerd.io/v1beta3 HTTPRoute {parentRefs: [{group: core, kind: Service, name: cart, port: 80}], rules: [
        {backendRefs: [{name: cart-v1, port: 80, weight: 1}, {name: cart-v2, port: 80, weight: 1}]}]}";
    shop.convert("", &[faults]).await?;
    shop.expect(&[("GET /broken", "500 v1"), ("GET /", "v1 v2")]).await?;
    let accrual = "balancer.linkerd.io/failure-accrual: consecutive, balancer.linkerd.io/failure-accrual-consecutive-max-failures: '2'";
    shop.convert(accrual, &[]).await?;
    shop.expect(&[("GET /broken", "v1"), ("GET /", "v1")]).await
}

#[test]
fn converted_tasks_of_istio_and_linkerd_work_on_real_proxies() {
    beside_others(async || {
        let name = "converted_tasks_of_istio_and_linkerd_work_on_real_proxies";
        namespace::run(name, "convert::inside_the_namespace", &[&format!("address add {CLUSTER_IP} dev lo")]);
        Ok(())
    });
}

#[test]
#[ignore = "only inside the namespace that the test above makes"]
fn inside_the_namespace() {
    in_lab(async |lab| {
        let federation = LocalFederation::of(lab, 1).await?;
        let mut cluster =
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 1).without_gateway()).await?;
        let seen = SeenRequests::default();
        for (host, version) in (50..).zip(["v1", "v2"]) {
            let (listener, seen) =
                (TcpListener::bind((lab.address(8, host), APP_PORT)).await?, Arc::clone(&seen));
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(answer(stream, version, Arc::clone(&seen)));
                }
            });
            cluster
                .start_pod(LocalPodSpec::client(version, "cart", lab.address(8, host), 15_008).meshed())
                .await?;
            cluster.add_endpoint("cart", version, APP_PORT)?;
        }
        crate::routes::start_capturing_caller(lab, &mut cluster, CLUSTER_IP).await?;
        let shop = Shop { lab, cluster, seen };
        istio_tasks(&shop).await?;
        linkerd_tasks(&shop).await
    });
}
