//! Follows requests from a caller in one cluster to a pod in another: in `stat`, `tap`, `status`, the access log and traces.

use anyhow::{Context, Result, ensure};
use sealane_api::CallSide;
use sealane_api::requests::{Requests, ServiceRequests};
use sealane_demo::harness::{LocalLab, wait};
use sealane_lab::fixtures::telemetry::{ObservedMesh, check_trace};
use sealane_lab::fixtures::users::{credentials, expect};
use sealane_lab::{WAIT_TIMEOUT, in_lab};
use serde_json::Value;

#[test]
fn failing_requests_show_in_stat_tap_status_and_the_access_log() {
    in_lab(async |lab| {
        let mut mesh = ObservedMesh::start(lab, &["--allow-tap", "--access-log", "failures"]).await?;
        let _traffic = mesh.call_steadily(["/", "/broken?token=secret"]);
        let tapped = mesh.tap(&["--failures", "--count", "30"]).await?;
        for side in [CallSide::Calling, CallSide::Called] {
            let one = tapped
                .iter()
                .find(|one| one.side == side)
                .with_context(|| format!("{side:?}: {tapped:?}"))?;
            let ends = [&one.from_cluster, &one.from_workload, &one.to_cluster, &one.backend];
            ensure!(ends == ["east", "shop/caller", "west", "shop/cart"] && one.encrypted, "{one:?}");
        }
        let (_, text) = mesh.run(lab, &["tap", "shop/cart", "--outcome", "success", "--count", "10"]).await?;
        ensure!(text.contains("success  pod=shop/cart-1") && !text.contains("/broken"), "{text}");
        ensure!(tapped.iter().all(|one| one.path == "/broken" && one.status == Some(500)), "{tapped:?}");
        wait::until_ok("the history has the tap", WAIT_TIMEOUT, async || {
            let history = mesh.federation.sealane(&["history", "--service", "shop/cart"]).await?;
            ensure!(history.contains("the requests of shop/cart were tapped"), "{history}");
            Ok(())
        })
        .await?;
        for pod in [mesh.east.pod("caller")?, mesh.west.pod("cart-1")?] {
            let log = pod.sidecar.as_ref().context("no sidecar")?.log_text();
            let lines: Vec<Value> = log.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
            let is_logged = |path: &str| {
                lines.iter().any(|line| {
                    line["path"] == path && line["status"].as_u64() > Some(0) && line["outcome"] == "failure"
                })
            };
            ensure!(is_logged("/broken") && !log.contains("secret"), "{log}");
            ensure!(lines.iter().all(|line| line["status"] != 200), "{log}");
        }
        check_verdicts(lab, &mesh).await?;
        check_test_requests(lab, &mesh).await?;
        check_operator(lab, &mesh).await?;
        check_tap_rights(lab, &mut mesh).await
    });
}

#[test]
fn truncated_responses_fail_in_status_and_in_check() {
    in_lab(async |lab| {
        let mesh = ObservedMesh::start(lab, &[]).await?;
        let _traffic = mesh.call_steadily(["/", "/truncated"]);
        wait::until_true("check has the verdict of status", WAIT_TIMEOUT, async || {
            let (is_success, text) = mesh.run(lab, &["check", "shop/cart", "--from", "east"]).await?;
            ensure!(!is_success && text.contains("high-error-rate"), "{text}");
            Ok(mesh.run(lab, &["status"]).await?.1.contains("a closed connection: shop/cart-1 ("))
        })
        .await
        .map(drop)
    });
}

async fn check_verdicts(lab: &LocalLab, mesh: &ObservedMesh) -> Result<()> {
    wait::until_true("every command has the verdict", WAIT_TIMEOUT, async || {
        let commands: [&[&str]; 4] = [
            &["status"],
            &["services"],
            &["explain", "shop/cart", "--from", "east"],
            &["check", "shop/cart", "--from", "east"],
        ];
        for command in commands {
            let (is_success, text) = mesh.run(lab, command).await?;
            ensure!(text.contains("high-error-rate") && text.contains("shop/cart-1 ("), "{text}");
            ensure!(!is_success || command[0] != "check", "{text}");
        }
        let stat: Requests =
            serde_json::from_str(&mesh.federation.sealane(&["stat", "--by", "route", "-o", "json"]).await?)?;
        let row = stat
            .rows
            .iter()
            .find(|row| row.labels.route.as_deref() == Some("shop/cart"))
            .context("no row")?;
        ensure!(row.encrypted && (0.4..0.6).contains(&row.stats.success_rate), "{row:?}");
        let details: ServiceRequests = mesh.federation.client()?.get("requests/shop/cart").await?;
        ensure!(details.routing_objects.len() == 1 && details.pods.len() == 1, "{details:?}");
        Ok(!details.points.is_empty())
    })
    .await?;
    Ok(())
}

/// A test request follows the route. One that passes does not hide that the callers fail.
async fn check_test_requests(lab: &LocalLab, mesh: &ObservedMesh) -> Result<()> {
    for (path, answer, verdict) in [
        (
            "/flaky",
            "HTTP/1.1 200 OK (attempt 2)",
            "the test request passed, but callers of this service fail",
        ),
        ("/broken", "the application answered HTTP/1.1 500", "the request failed"),
    ] {
        let (is_success, text) =
            mesh.run(lab, &["check", "shop/cart", "--from", "east", "--http", path]).await?;
        let expected = [
            "HTTPRoute shop/cart rules[0]",
            "pod shop/cart-1 in west",
            "requests from east",
            answer,
            verdict,
        ];
        ensure!(!is_success && expected.iter().all(|part| text.contains(part)), "{text}");
    }
    Ok(())
}

/// An operator can tap, check and diagnose, and the history names her. Revocation ends a running tap.
async fn check_operator(lab: &LocalLab, mesh: &ObservedMesh) -> Result<()> {
    let root = credentials(&mesh.federation);
    expect(lab, &format!("{root} operator create olga --out=LAB/olga"), 0, "wrote ").await?;
    for (line, code, part) in [
        ("tap shop/cart --failures --count=1 --duration=30s", 0, "shop/caller"),
        ("history --service=shop/cart", 0, "operator olga"),
        ("check shop/cart --from=east --http=/broken", 1, "the application answered HTTP/1.1 500"),
        ("diagnose LAB/diagnosis.json -o json", 0, "\"silent\": []"),
    ] {
        expect(lab, &format!("--credentials=LAB/olga {line}"), code, part).await?;
    }
    let revoke = async {
        wait::until_true("the history shows the new tap", WAIT_TIMEOUT, async || {
            Ok(mesh.federation.sealane(&["history", "--service=shop/cart"]).await?.contains("operator otto"))
        })
        .await?;
        expect(lab, &format!("{root} operator revoke otto"), 0, "revoked").await
    };
    expect(lab, &format!("{root} operator create otto --out=LAB/otto"), 0, "wrote ").await?;
    let tap = expect(lab, "--credentials=LAB/otto tap shop/cart --duration=30s", 1, "expired or was revoked");
    tokio::try_join!(tap, revoke)?;
    Ok(())
}

async fn check_tap_rights(lab: &LocalLab, mesh: &mut ObservedMesh) -> Result<()> {
    let reader = lab.path().join("reader").to_string_lossy().into_owned();
    mesh.federation.sealane(&["reader", "create", "anna", "--out", &reader]).await?;
    let refusal =
        lab.launcher().output(&["--context", &reader, "tap", "shop/cart", "--duration", "9s"]).await?;
    ensure!(
        String::from_utf8(refusal.stderr)?.contains("only administrators and operators"),
        "a reader may tap"
    );
    let policy = "apiVersion: sealane.dev/v1alpha1\nkind: AccessPolicy\nmetadata: {name: none, namespace: shop}\n\
                  spec: {rules: [{clusters: [west]}]}\n";
    mesh.west.apply("shop.none.policy", policy)?;
    wait::until_true("the tap has both ends' reasons", WAIT_TIMEOUT, async || {
        let tapped = mesh.tap(&["--failures", "--count", "40"]).await?;
        let has = |side, text: &str| tapped.iter().any(|one| one.side == side && one.reason.contains(text));
        ensure!(has(CallSide::Calling, "refuses") && has(CallSide::Called, "shop/none"), "{tapped:?}");
        let (_, text) = mesh.run(lab, &["check", "shop/cart", "--from", "east"]).await?;
        ensure!(text.contains("denied this caller") && text.contains("shop/none"), "{text}");
        Ok(true)
    })
    .await?;
    Ok(())
}

#[test]
fn one_trace_has_the_caller_each_attempt_and_the_called_proxy() {
    in_lab(async |lab| {
        let receiver = lab.socket(5, 1, 4318);
        check_trace(lab, receiver, receiver).await
    });
}
