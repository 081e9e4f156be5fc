//! Workload tokens with agent replicas: one replica issues a token and another redeems it, once. Also ServiceAccount tokens,
//! which give a pod an identity for as long as it exists.

use super::member::MemberCluster;
use super::rbac::{AGENT, grant};
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_demo::harness::{ChildProcess, LocalFederation, LocalLab};
use sealane_tests::control_plane::{ControlPlane, Shape, with_plane};
use sealane_tests::{WAIT_TIMEOUT, skip, tools};
use sealane_trust::bundle::Bundle;
use sealane_trust::pem;
use serde_json::json;
use std::path::{Path, PathBuf};

/// Starts a gateway with only a token and the address of one replica.
fn gateway(lab: &LocalLab, name: &str, host: u8, token: &Path, agent: &str) -> Result<ChildProcess> {
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let (state, token) = (text(&lab.directory(name)?.join("state")), text(token));
    let [inbound, admin] = [15_443, 15_100].map(|port| lab.socket(5, host, port).to_string());
    let args = ["proxy", "--role", "gateway", "--token-file", &token, "--dir", &state, "--agent", agent];
    let args = [&args[..], &["--inbound", &inbound, "--admin", &admin]].concat();
    lab.launcher().start(name, &args)
}

#[test]
fn workload_token_from_one_replica_is_redeemed_once_at_another() {
    let name = "workload_token_from_one_replica_is_redeemed_once_at_another";
    if let Some(reason) = tools::missing(&[&tools::HELM]) {
        return skip(name, &reason);
    }
    with_plane(name, async |lab| {
        let federation = LocalFederation::of(lab, 1).await?;
        let mut east = MemberCluster::enrol(&federation, lab, Shape::new("east", 1), 1).await?;
        grant(&east.plane).await?;
        let kubeconfig = east.plane.kubeconfig_of(AGENT, "")?;
        east.start("a", Some(&kubeconfig)).await?;
        east.start("b", Some(&kubeconfig)).await?;

        let token = lab.directory("tokens")?.join("gateway.token");
        let (state, out) = (east.state_directory("a")?, token.to_string_lossy().into_owned());
        let state = state.to_string_lossy();
        let args = ["agent", "workload-token", "--dir", &state, "--gateway", "--out", &out];
        lab.launcher().run(&args).await?;

        let mut first = gateway(lab, "first", 1, &token, &east.proxy_api_address("b"))?;
        first.ready().await?;
        for replica in ["a", "b"] {
            let name = format!("second-{replica}");
            let mut second = gateway(lab, &name, 2, &token, &east.proxy_api_address(replica))?;
            until_true("the second one is refused", WAIT_TIMEOUT, async || {
                Ok(second.exit_status().is_some())
            })
            .await?;
            let log = second.log_text();
            ensure!(log.contains("the token was used already"), "{log}");
        }

        // The agent's identity is stored next to the workload tokens. Restart a replica to check that the identity survived.
        drop(east.agents.remove("b"));
        east.start("b", Some(&kubeconfig)).await
    });
}

/// Creates a pod with the ServiceAccount `cart`. No kubelet runs, so the test sets its address.
async fn pod(plane: &ControlPlane, namespace: &str, name: &str, address: &str) -> Result<()> {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": namespace},
        "spec": {"serviceAccountName": "cart", "containers": [{"name": "app", "image": "app"}]}});
    plane.apply(&pod.to_string()).await?;
    let status = json!({"status": {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}]}});
    let (object, status) = (format!("pod/{name}"), status.to_string());
    let args = ["patch", &object, "--namespace", namespace, "--subresource=status", "--type=merge"];
    plane.kubectl(&[&args[..], &["--patch", &status]].concat()).await.map(drop)
}

/// Starts sidecars that have only their pod's ServiceAccount token and the cluster's root certificate.
struct SidecarLauncher<'a> {
    lab: &'a LocalLab,
    plane: &'a ControlPlane,
    root: &'a Path,
    agent: String,
}

impl SidecarLauncher<'_> {
    /// Starts a sidecar with a token of the pod `NAMESPACE/NAME`.
    async fn start(&self, host: u8, pod: &str, audience: &str) -> Result<ChildProcess> {
        let (namespace, name) = pod.split_once('/').context("the pod has no namespace")?;
        let (object, audience) = (format!("pod/{name}"), format!("--audience={audience}"));
        let uid = ["get", &object, "--namespace", namespace, "--output=jsonpath={.metadata.uid}"];
        let uid = format!("--bound-object-uid={}", self.plane.kubectl(&uid).await?);
        let name = format!("--bound-object-name={name}");
        let args = ["create", "token", "cart", "--namespace", namespace, "--duration=10m", &audience];
        let args = [&args[..], &["--bound-object-kind=Pod", &name, &uid]].concat();
        let token = self.token(host)?;
        std::fs::write(&token, self.plane.kubectl(&args).await?)?;
        self.start_with(host, &token)
    }

    /// The path of a sidecar's token.
    fn token(&self, host: u8) -> Result<PathBuf> {
        Ok(self.lab.directory("tokens")?.join(format!("sidecar-{host}")))
    }

    fn start_with(&self, host: u8, token: &Path) -> Result<ChildProcess> {
        let text = |path: &Path| path.to_string_lossy().into_owned();
        let (token, root) = (text(token), text(self.root));
        let [inbound, admin] = [15_008, 15_100].map(|port| self.lab.socket(5, host, port).to_string());
        let args = ["proxy", "--role", "sidecar", "--pod", "shop/cart-0", "--inbound", &inbound];
        let more = ["--admin", &admin, "--service-account-token-file", &token, "--agent-root-file", &root];
        let more = [&more[..], &["--agent", &self.agent]].concat();
        self.lab.launcher().start(&format!("sidecar-{host}"), &[&args[..], &more].concat())
    }
}

/// With the chart's permissions, the agent issues a certificate for a pod's ServiceAccount token and renews it while the pod
/// exists. It gives the reason when it refuses to issue or renew.
#[test]
fn a_pod_has_an_identity_by_its_service_account_for_as_long_as_it_exists() {
    let name = "a_pod_has_an_identity_by_its_service_account_for_as_long_as_it_exists";
    if let Some(reason) = tools::missing(&[&tools::HELM]) {
        return skip(name, &reason);
    }
    with_plane(name, async |lab| {
        let federation = LocalFederation::of(lab, 1).await?;
        let mut east = MemberCluster::enrol(&federation, lab, Shape::new("east", 1), 1).await?;
        grant(&east.plane).await?;
        let kubeconfig = east.plane.kubeconfig_of(AGENT, "")?;
        east.start_with("a", Some(&kubeconfig), &["--svid-ttl", "10s"]).await?;
        east.plane.kubectl(&["create", "namespace", "bank"]).await?;
        for namespace in ["shop", "bank"] {
            east.plane.kubectl(&["create", "serviceaccount", "cart", "--namespace", namespace]).await?;
        }
        // Give the pod the address 127.0.0.1, because connections to any loopback address come from there.
        pod(&east.plane, "shop", "cart-0", "127.0.0.1").await?;
        pod(&east.plane, "shop", "cart-1", "10.0.0.9").await?;
        pod(&east.plane, "bank", "cart-0", "10.0.0.8").await?;

        let template = r#"--output=go-template={{index .data "tls.crt" | base64decode}}"#;
        let args = ["get", "secret/sealane-agent-ca", "--namespace=sealane-system", template];
        let (text, root) = (east.plane.kubectl(&args).await?, lab.path().join("east-root.pem"));
        std::fs::write(&root, &text)?;
        let trust_domain = Bundle::from_roots(pem::certificates(text.as_bytes())?)?.trust_domain().clone();
        let audience = format!("sealane.dev/{trust_domain}");
        let sidecars =
            SidecarLauncher { lab, plane: &east.plane, root: &root, agent: east.proxy_api_address("a") };

        let mut cart = sidecars.start(1, "shop/cart-0", &audience).await?;
        cart.ready().await?;
        let id = format!("spiffe://{trust_domain}/ns/shop/sa/cart");
        ensure!(cart.log_text().contains(&id), "{}", cart.log_text());
        until_true("it is renewed", WAIT_TIMEOUT, async || {
            Ok(cart.log_text().contains("renewed the proxy's certificate"))
        })
        .await?;

        let refused = [
            (2, "shop/cart-1", &*audience, "came from 127.0.0.1, but the pod has the address 10.0.0.9"),
            (3, "bank/cart-0", &*audience, "came from 127.0.0.1, but the pod has the address 10.0.0.8"),
            (4, "shop/cart-0", "https://kubernetes.default.svc", "of the pod's projected token"),
            // Only the gateways' ServiceAccount may present a token with this audience.
            (5, "shop/cart-0", "sealane.dev/gateway", "sealane.dev/gateway"),
        ];
        for (host, pod, audience, why) in refused {
            let mut other = sidecars.start(host, pod, audience).await?;
            until_true("another one is refused", WAIT_TIMEOUT, async || Ok(other.exit_status().is_some()))
                .await?;
            for log in [other.log_text(), east.agent("a")?.log_text()] {
                ensure!(log.contains(why), "{why:?} is missing in {log}");
            }
        }
        let messages = "--output=jsonpath={.items[?(@.reason=='CertificateRefused')].message}";
        until_true("Events say it too", WAIT_TIMEOUT, async || {
            let events =
                east.plane.kubectl(&["get", "events", "--namespace=sealane-system", messages]).await?;
            Ok(refused.iter().all(|(.., why)| events.contains(*why)))
        })
        .await?;

        let args = ["delete", "pod/cart-0", "--namespace=shop", "--force", "--grace-period=0"];
        east.plane.kubectl(&args).await?;
        let why = "was deleted or has ended, so";
        until_true("it is not renewed any more", WAIT_TIMEOUT, async || Ok(cart.log_text().contains(why)))
            .await?;
        ensure!(cart.exit_status().is_none(), "its connections go on until the certificate ends");
        let _thief = sidecars.start_with(6, &sidecars.token(1)?)?;
        let why = "the agent knows no pod shop/cart-0 with the UID";
        until_true("nobody else gets one by its token", WAIT_TIMEOUT, async || {
            Ok(east.agent("a")?.log_text().contains(why))
        })
        .await?;
        Ok(())
    });
}
