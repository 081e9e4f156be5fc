//! Tests in a network whose only egress is an HTTP proxy.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{LabClusterSpec, LocalLab, inspect, wait};
use sealane_lab::forward_proxy::TestForwardProxy;
use sealane_lab::pki::{CertificateSubject, ClusterPki};
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, in_lab};
use std::path::PathBuf;

/// An agent joins, exports and imports through the HTTP proxy, and admin commands use the proxy too. Data path traffic and
/// `NO_PROXY` targets bypass it. If the proxy refuses a tunnel, the error names the proxy.
#[test]
fn the_federation_is_reached_through_an_http_proxy() {
    in_lab(async |lab| {
        let tunnels = TestForwardProxy::start(lab.socket(13, 1, 3128)).await?;
        let address = tunnels.address();
        let variable = |name: &str, value: String| (name.to_owned(), value);
        let through = vec![variable("HTTPS_PROXY", format!("http://me:s%40fe@{address}"))];
        let east = LabClusterSpec { environment: through.clone(), ..LabClusterSpec::new("east", 1) };
        let mut pair = ClusterPair::with(lab, 1, east, LabClusterSpec::new("west", 3)).await?;
        let server = &pair.federation.servers[0];
        let (grpc, status) = (server.grpc.to_string(), server.status.to_string());
        ensure!(tunnels.targets().keys().eq([&grpc]), "{:?}", tunnels.targets());
        ensure!(tunnels.authorization().as_deref() == Some("Basic bWU6c0BmZQ=="), "me:s@fe");

        let context = pair.federation.context.to_string_lossy().into_owned();
        let ask = |more: &[(String, String)], args: &[&str]| {
            let args: Vec<String> =
                ["--context", &context].iter().chain(args).map(|w| (*w).to_owned()).collect();
            let launcher = lab.launcher().with(&through).with(more);
            async move {
                let output = launcher.output(&args).await?;
                let text = format!(
                    "{}{}",
                    String::from_utf8_lossy(&output.stdout),
                    String::from_utf8_lossy(&output.stderr)
                );
                Ok::<_, anyhow::Error>((output.status.success(), text))
            }
        };
        let create = ["token", "create", "--cluster", "north"];
        let before = tunnels.targets();
        for args in [&["status"][..], &create] {
            let (done, text) = ask(&[], args).await?;
            ensure!(done, "{text}");
        }
        let after = tunnels.targets();
        ensure!(after.contains_key(&status) && after[&grpc] > before[&grpc], "{before:?} {after:?}");

        let secured = secured(lab).await?;
        let authority = secured.1.to_string_lossy().into_owned();
        let by_tls = format!("https://{}", secured.0.address());
        let (done, text) =
            ask(&[variable("HTTPS_PROXY", by_tls), variable("SSL_CERT_FILE", authority)], &["status"])
                .await?;
        ensure!(done && secured.0.targets().contains_key(&status), "{text}");

        let except = [variable("NO_PROXY", "example.org, 127.0.0.0/8".to_owned())];
        tunnels.refuse(true);
        for args in [&["status"][..], &create] {
            let (done, text) = ask(&except, args).await?;
            ensure!(done, "{text}");
        }
        let refused = |target: &str| {
            format!("the HTTP proxy http://{address} refused CONNECT to {target}: 403 Forbidden")
        };
        for (args, target) in [(&["status"][..], &status), (&create[..], &grpc)] {
            let (done, text) = ask(&[], args).await?;
            ensure!(!done && text.contains(&refused(target)) && !text.contains("fe@"), "{text}");
        }
        agent_names_the_proxy(&mut pair, &refused(&grpc)).await
    });
}

/// Starts an HTTPS forward proxy, and returns it with its CA file.
async fn secured(lab: &LocalLab) -> Result<(TestForwardProxy, PathBuf)> {
    let address = lab.socket(13, 2, 3129);
    let pki = ClusterPki::create(&lab.path().join("proxy-pki"))?;
    pki.issue("proxy", CertificateSubject { name: "proxy", group: "", sans: &[address.ip().to_string()] })?;
    Ok((TestForwardProxy::start_tls(address, &pki, "proxy").await?, pki.folder().join("ca.pem")))
}

async fn agent_names_the_proxy(pair: &mut ClusterPair, refused: &str) -> Result<()> {
    pair.east.kill_agent();
    pair.east.start_agent().await?;
    wait::until_true("the agent says that the proxy refuses", WAIT_TIMEOUT, async || {
        let status = inspect::agent(pair.east.agent_admin()).await?;
        let error = status["session"]["error"].as_str().context("no error yet")?;
        ensure!(error.contains(refused), "{error}");
        Ok(true)
    })
    .await?;
    Ok(())
}
