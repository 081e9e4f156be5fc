//! Sidecar injection and traffic capture, against a real API server and the real kernel.

#[path = "inject/admission.rs"]
mod admission;
#[path = "inject/check_mesh.rs"]
mod check_mesh;
#[path = "inject/require_proxy.rs"]
mod require_proxy;

use super::member::MemberCluster;
use super::rbac::{AGENT, grant};
use anyhow::{Context, Result, ensure};
use data_encoding::BASE64;
use futures::poll;
use sealane_demo::harness::LocalFederation;
use sealane_demo::harness::LocalLab;
use sealane_demo::harness::wait::until_true;
use sealane_tests::charts::{RELEASE, objects, render};
use sealane_tests::control_plane::{ControlPlane, Shape, with_plane};
use sealane_tests::{WAIT_TIMEOUT, beside_others, in_lab, namespace, skip, tools};
use sealane_trust::{pem, tls};
use serde_json::{Value, json};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::process::Command;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

/// The webhook's DNS name for the API server.
const NAME: &str = "sealane-webhook.sealane-system.svc";

/// Calls the webhook for a pod in `shop` as an API server does, trusting its CA bundle. Returns the patch.
async fn ask(plane: &ControlPlane, webhook: SocketAddr) -> Result<Value> {
    let path = "--output=jsonpath={.webhooks[0].clientConfig.caBundle}";
    let bundle = plane.kubectl(&["get", "mutatingwebhookconfiguration/sealane-injection", path]).await?;
    let roots = pem::certificates(&BASE64.decode(bundle.trim().as_bytes())?)?;
    let connector = TlsConnector::from(Arc::new(tls::web_client(&roots)?));
    let stream = TcpStream::connect(webhook).await?;
    let mut stream = connector.connect(ServerName::try_from(NAME)?, stream).await?;
    let pod = json!({"metadata": {"labels": {"sealane.dev/inject": "enabled"}},
        "spec": {"containers": [{"name": "app", "image": "app", "livenessProbe": {"httpGet": {"port": 80}}}]}});
    let review = json!({"request": {"uid": "7", "namespace": "shop", "object": pod}}).to_string();
    let head = format!(
        "POST / HTTP/1.1\r\nHost: {NAME}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
        review.len()
    );
    stream.write_all(&[head.as_bytes(), review.as_bytes()].concat()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let (head, body) = answer.split_once("\r\n\r\n").context("no head")?;
    ensure!(head.starts_with("HTTP/1.1 200"), "{answer}");
    let response = &serde_json::from_str::<Value>(body)?["response"];
    ensure!(response["uid"] == "7" && response["allowed"] == true, "{response}");
    let patch = response["patch"].as_str().context("nothing is changed")?;
    Ok(serde_json::from_slice(&BASE64.decode(patch.as_bytes())?)?)
}

/// Extracts from the webhook's JSON patch the names of the added containers, and the pod's injection status.
fn added(changes: &Value) -> (Vec<&str>, String) {
    let all = changes.as_array().into_iter().flatten();
    let value = |path: &str| all.clone().find(|change| change["path"] == path).map(|change| &change["value"]);
    let containers = value("/spec/initContainers").and_then(Value::as_array).into_iter().flatten();
    let status = value("/metadata/annotations").map(|marks| marks["sealane.dev/inject-status"].to_string());
    (containers.filter_map(|container| container["name"].as_str()).collect(), status.unwrap_or_default())
}

fn is_for_injection(object: &Value) -> bool {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    admission::CONFIGURATIONS.contains(&name) || name.starts_with(require_proxy::NAME_PREFIX)
}

#[test]
fn a_pod_gets_the_sidecar_that_its_namespace_allows() {
    let name = "a_pod_gets_the_sidecar_that_its_namespace_allows";
    if let Some(reason) = tools::missing(&[&tools::HELM]) {
        return skip(name, &reason);
    }
    with_plane(name, async |lab| {
        let federation = LocalFederation::of(lab, 1).await?;
        // Turn off the API server's aggregator routing: with it, a webhook's Service cannot be an ExternalName.
        let shape = Shape::new("east", 1).with("--enable-aggregator-routing=false");
        let mut east = MemberCluster::enrol(&federation, lab, shape, 1).await?;
        admission::prepare(&east.plane).await?;
        grant(&east.plane).await?;
        let rendered = objects(&render("sealane-cluster", None, &[RELEASE, "injection.enabled=true"])?)?;
        let ours: Vec<Value> = rendered.into_iter().filter(is_for_injection).collect();
        ensure!(ours.len() == 14, "there are {ours:?}");
        let fail_open = ours.iter().filter(|object| object["webhooks"][0]["failurePolicy"] == "Ignore");
        ensure!(fail_open.count() == 2, "the default failure policy is not Ignore");
        east.plane.apply(&json!({"apiVersion": "v1", "kind": "List", "items": ours}).to_string()).await?;
        let (kubeconfig, webhook) = (east.plane.kubeconfig_of(AGENT, "")?, lab.socket(5, 1, 7452));
        let args = [
            "--inject-listen",
            &webhook.to_string(),
            "--sidecar-image",
            "sealane:1",
            "--agent-image=sealane:1",
        ];
        admission::connect(&east.plane, webhook).await?;
        east.start_with("a", Some(&kubeconfig), &args).await?;
        admission::valid_pods_stay_valid(lab, &east.plane).await?;
        admission::mesh_label_decides_the_sidecar(&east.plane).await?;
        check_mesh::names_what_the_label_would_change(lab, &east.plane).await?;

        until_true("a pod is to have its connections captured", WAIT_TIMEOUT, async || {
            let changes = ask(&east.plane, webhook).await?;
            let (containers, status) = added(&changes);
            ensure!(containers == ["sealane-proxy", "sealane-capture"], "{changes}");
            // 10.96.0.0/16 is the Service CIDR of the test control planes.
            Ok(status == "\"injected\"" && changes.to_string().contains("--range=10.96.0.0/16"))
        })
        .await?;

        east.plane.kubectl(&["label", "namespace/shop", "sealane.dev/inject=enabled"]).await?;
        let roots = ["get", "configmaps", "--namespace=shop", "--field-selector=metadata.name=sealane-roots"];
        until_true("the namespace has what sidecars know their agent by", WAIT_TIMEOUT, async || {
            Ok(!east.plane.kubectl(&[&roots[..], &["--output=name"]].concat()).await?.is_empty())
        })
        .await?;
        east.plane.kubectl(&["label", "namespace/shop", "sealane.dev/inject-"]).await?;
        let policy = json!({"apiVersion": "sealane.dev/v1alpha1", "kind": "AccessPolicy",
            "metadata": {"name": "all", "namespace": "shop"}, "spec": {"mtls": "Strict"}});
        east.plane.apply(&policy.to_string()).await?;
        until_true("its sidecar is to stand before its own ports, too", WAIT_TIMEOUT, async || {
            let changes = ask(&east.plane, webhook).await?.to_string();
            let expected =
                ["--inbound-to-port=15006", "--capture-inbound=[::]:15006", "\"/app-health/app/liveness\""];
            Ok(expected.iter().all(|part| changes.contains(part)))
        })
        .await?;

        let label = "pod-security.kubernetes.io/enforce=baseline";
        east.plane.kubectl(&["label", "namespace/shop", label]).await?;
        until_true("where that is forbidden, it has a sidecar without it", WAIT_TIMEOUT, async || {
            let changes = ask(&east.plane, webhook).await?;
            let (containers, status) = added(&changes);
            Ok(containers == ["sealane-proxy"]
                && status.contains("NET_ADMIN")
                && status.contains("whatever the AccessPolicy shop/all says"))
        })
        .await?;

        let agent = format!("--as={AGENT}");
        let make = ["run", "stray", "--image=stray", "--namespace=shop", &agent];
        until_true("the agent may make no pod", WAIT_TIMEOUT, async || {
            match east.plane.kubectl(&make).await {
                Ok(_) => {
                    // The pod was admitted because the API server has not loaded the admission policy yet, so delete it.
                    let args = ["delete", "pod/stray", "--namespace=shop", "--force", "--grace-period=0"];
                    east.plane.kubectl(&args).await.map(|_| false)
                }
                Err(error) => Ok(format!("{error:#}").contains("only as a trial")),
            }
        })
        .await?;
        admission::status_names_unprotected_pods(&federation).await?;
        require_proxy::only_pods_of_enforced_policies_need_the_webhook(&east.plane).await
    });
}

/// Runs the ignored test `inside_the_namespace` as root in its own namespaces.
#[test]
fn kernel_redirects_outbound_connections_and_waits_for_the_sidecar() {
    beside_others(async || {
        let commands = [
            "address add 10.96.0.1 dev lo",
            "address add fd96::1 dev lo",
            "link add pod type veth peer name other",
            "address add 10.9.0.1/24 dev pod",
            "address add 169.254.7.1/24 dev pod",
            "address add fd09::1/64 dev pod nodad",
            "link set pod up",
            "link set other up",
        ];
        namespace::run(
            "kernel_redirects_outbound_connections_and_waits_for_the_sidecar",
            "inject::inside_the_namespace",
            &commands,
        );
        Ok(())
    });
}

#[test]
#[ignore = "only inside the namespace that the test above makes"]
fn inside_the_namespace() {
    in_lab(async |lab| {
        let capture = [
            "capture",
            "--to-port=15001",
            "--except-user=5678",
            "--range=10.96.0.0/12",
            "--range=fd96::/108",
            "--peer-port=15008",
        ];
        lab.launcher().run(&capture).await?;
        for address in ["10.96.0.1:80", "[fd96::1]:80"] {
            let address: SocketAddr = address.parse()?;
            let sidecar = TcpListener::bind("[::]:15001").await?;
            let captured =
                TcpStream::connect(address).await.with_context(|| format!("{address} is not captured"))?;
            drop((captured, sidecar));

            let mut waiting = pin!(TcpStream::connect(address));
            ensure!(poll!(waiting.as_mut()).is_pending(), "a connection is made to nobody");
            let _sidecar = TcpListener::bind("[::]:15001").await?;
            waiting.await.with_context(|| format!("{address} did not wait for the sidecar"))?;
        }
        let mut waiting = pin!(TcpStream::connect("127.0.0.1:15008"));
        ensure!(poll!(waiting.as_mut()).is_pending(), "another proxy is refused at once");
        let peers = TcpListener::bind("[::]:15008").await?;
        waiting.await.context("another proxy did not wait for the sidecar")?;
        drop(peers);
        let refused = TcpStream::connect("10.96.0.1:80").await.map(drop).map_err(|error| error.kind());
        ensure!(refused == Err(ErrorKind::ConnectionRefused), "without a sidecar it is {refused:?}");

        // A second run of `sealane capture` with other options replaces the first run's redirect rules.
        let _sidecar = TcpListener::bind("[::]:15001").await?;
        lab.launcher().run(&[&capture[..], &["--exclude-port=80"]].concat()).await?;
        let excluded = TcpStream::connect("10.96.0.1:80").await.map(drop).map_err(|error| error.kind());
        ensure!(excluded == Err(ErrorKind::ConnectionRefused), "what is excluded is {excluded:?}");
        TcpStream::connect("10.96.0.1:81").await.context("another port is not captured")?;

        let own =
            ["capture", "--to-port=15001", "--except-user=0", "--range=10.96.0.0/12", "--test-port=15003"];
        lab.launcher().run(&own).await?;
        let sent = TcpStream::connect("10.96.0.1:81").await.map(drop).map_err(|error| error.kind());
        ensure!(sent == Err(ErrorKind::ConnectionRefused), "what the sidecar sends is {sent:?}");
        let test = TcpSocket::new_v4()?;
        test.bind("0.0.0.0:15003".parse()?)?;
        test.connect("10.96.0.1:81".parse()?).await.context("the sidecar cannot test its capture")?;
        all_outbound_is_captured_except_the_exclusions(lab).await
    });
}

/// Needs a listener on port 15001. No other host is on the link, so only a captured connection is established.
async fn all_outbound_is_captured_except_the_exclusions(lab: &LocalLab) -> Result<()> {
    let capture =
        ["capture", "--to-port=15001", "--except-user=5678", "--all-outbound", "--api-server=10.9.0.3"];
    lab.launcher().run(&capture).await?;
    for address in ["10.9.0.2:80", "[fd09::2]:80"] {
        TcpStream::connect(address).await.with_context(|| format!("{address} is not captured"))?;
    }
    let is_captured = async |address| TcpStream::connect(address).await.is_ok();
    let excluded =
        tokio::join!(is_captured("10.9.0.1:80"), is_captured("10.9.0.3:80"), is_captured("169.254.7.2:80"));
    ensure!(excluded == (false, false, false), "own, API server and link-local address: {excluded:?}");
    Ok(())
}

/// Runs the ignored test `called_inside_the_namespace` as root in its own namespaces.
#[test]
fn kernel_redirects_inbound_connections_to_the_sidecar() {
    beside_others(async || {
        let commands =
            ["link add pod type veth peer name other", "address add 10.9.0.1/24 dev pod", "link set pod up"];
        namespace::run(
            "kernel_redirects_inbound_connections_to_the_sidecar",
            "inject::called_inside_the_namespace",
            &commands,
        );
        Ok(())
    });
}

/// Calls the pod's ports from another network namespace, as another pod would, and returns the responses.
async fn called(ports: &str) -> Result<String> {
    // The kernel activates the ends of a veth pair asynchronously, and drops packets until both are in the state UP.
    let script = format!(
        "pod=/proc/{}/ns/net
         nsenter --net=$pod ip link set other netns $$ && ip address add 10.9.0.2/24 dev other \
         && ip link set other up || exit 1
         for _ in $(seq 600); do
             [[ $(ip -brief link show other) == *' UP '* && $(nsenter --net=$pod ip -brief link show pod) == *' UP '* ]] && break
             sleep 0.1
         done
         for port in {ports}; do exec 3<>/dev/tcp/10.9.0.1/$port && read -r heard <&3 && echo \"$heard\"; done",
        std::process::id()
    );
    let output = Command::new("unshare").args(["-n", "bash", "-c", &script]).output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
#[ignore = "only inside the namespace that the test above makes"]
fn called_inside_the_namespace() {
    in_lab(async |lab| {
        for (port, name) in [(8080, "application"), (15_006, "sidecar"), (15_008, "proxies")] {
            let listener = TcpListener::bind(("0.0.0.0", port)).await?;
            tokio::spawn(async move {
                while let Ok((mut stream, _)) = listener.accept().await {
                    // Ignore a write error: the caller may have disconnected.
                    let _ = stream.write_all(format!("{name}\n").as_bytes()).await;
                }
            });
        }
        let capture = ["capture", "--to-port=15001", "--except-user=5678", "--range=10.96.0.0/12"];
        let inbound = ["--inbound-to-port=15006", "--exclude-inbound-port=15008"];
        lab.launcher().run(&[&capture[..], &inbound].concat()).await?;
        let mut response = String::new();
        TcpStream::connect("10.9.0.1:8080").await?.read_to_string(&mut response).await?;
        ensure!(response == "application\n", "the pod itself hears {response:?}");
        // This call comes last: when the caller's namespace ends, the kernel deletes the veth pair and the pod's address.
        let response = called("8080 15008").await?;
        ensure!(response == "sidecar\nproxies\n", "another pod hears {response:?}");
        Ok(())
    });
}
