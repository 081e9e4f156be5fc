//! Runs h2spec against the calling sidecar and against an ingress, with a server behind a gateway and a sidecar.

use anyhow::{Result, ensure};
use sealane_demo::harness::ingress::{HTTPS_PORT, LocalIngress};
use sealane_lab::fixtures::http_mesh as fixture;
use sealane_tests::third_party::h2spec::H2spec;
use sealane_tests::{in_lab, skip, tools};
use std::net::SocketAddr;
use std::time::Duration;

/// The number of cases in the pinned version of h2spec.
const CASE_COUNT: usize = 146;
/// A lower bound for the requests that the sidecar counts. Most cases send none, or an invalid one.
const MIN_COUNTED_REQUESTS: u64 = 30;
/// How long h2spec waits for a frame.
const FRAME_TIMEOUT: Duration = Duration::from_secs(20);
/// The same for an expected failure, which may wait for a frame that never comes.
const EXPECTED_FAILURE_TIMEOUT: Duration = Duration::from_secs(1);

/// The cases that must fail, each with the reason.
const EXPECTED_FAILURES: [(&str, &str); 1] = [(
    "http2/3.5/2",
    "an invalid preface is not HTTP, so it passes as opaque TCP. The server sends an HTTP/1.1 400 before it closes",
)];

#[test]
fn calling_sidecar_passes_h2spec() -> Result<()> {
    if let Some(reason) = tools::missing(&[&tools::H2SPEC]) {
        skip("calling_sidecar_passes_h2spec", &reason);
        return Ok(());
    }
    let h2spec = H2spec::build()?;
    in_lab(async |lab| {
        let (_federation, mut east, mut west) = fixture::start_clusters(lab).await?;
        let pod = fixture::server_pod(lab, &west, "echo", 1).meshed();
        let ((), _server) = tokio::try_join!(
            fixture::start_caller(lab, &mut east, &["echo"]),
            fixture::start_echo_pod(&mut west, "echo", pod),
        )?;
        fixture::export(&west, "echo")?;
        let caller = east.pod("caller")?;
        check_cases(&h2spec, fixture::wait_until_callable(caller, "echo").await?).await?;
        let ingress = LocalIngress::start(&east, lab.address(east.spec().block, 200), "echo").await?;
        h2spec.check_tls_server(ingress.socket(HTTPS_PORT), FRAME_TIMEOUT).await?;
        fixture::check_requests_counted(caller, MIN_COUNTED_REQUESTS).await
    });
    Ok(())
}

async fn check_cases(h2spec: &H2spec, sidecar: SocketAddr) -> Result<()> {
    let cases = h2spec.cases().await?;
    ensure!(cases.len() == CASE_COUNT, "h2spec lists {} cases", cases.len());
    for (listed, _) in EXPECTED_FAILURES {
        ensure!(cases.iter().any(|case| case == listed), "h2spec has no case {listed}");
    }
    let mut unexpected = Vec::new();
    for case in &cases {
        let listed = EXPECTED_FAILURES.iter().find(|(listed, _)| listed == case);
        let timeout = if listed.is_some() { EXPECTED_FAILURE_TIMEOUT } else { FRAME_TIMEOUT };
        let result = h2spec.run(case, sidecar, timeout).await?;
        match (listed, result.passed) {
            (Some((_, reason)), true) => {
                unexpected.push(format!("{case} passes: remove it from EXPECTED_FAILURES ({reason})"));
            }
            (None, false) => unexpected.push(format!("{case} fails:\n{}", result.output)),
            _ => {}
        }
    }
    ensure!(unexpected.is_empty(), "{}", unexpected.join("\n"));
    Ok(())
}
