//! The scenarios in which pods fail or leave the service.
//!
//! The limits leave room for trial requests: to ejected pods, and to the standby while the first priority fails.

use super::records::{Load, PRIMARY, STANDBY, failed, primary_pod, served_by, summary, wait_for_window};
use super::service::TestService;
use anyhow::{Result, ensure};
use futures::StreamExt;
use sealane_lab::faults::application::{Behavior, FAILING_PATH};
use sealane_lab::faults::client::{RecordingClient, RequestRecord, open_loop};
use sealane_lab::fixtures::balancing::FailureKind;

/// The number of requests that show that traffic stays. It outlasts the start of a trial, whose share is high and random.
const SAMPLE_SIZE: usize = 300;

pub(super) async fn standby_takes_over(
    service: &TestService<'_>,
    client: &RecordingClient,
    kind: FailureKind,
) -> Result<()> {
    service.set_primary(kind.behavior());
    let mut load = client.load();
    let has_failed_over = |window: &[RequestRecord]| failed(window) <= 1 && served_by(window, STANDBY) >= 19;
    wait_for_window("the standby serves 19 of 20 requests", &mut load, 20, has_failed_over).await?;
    service.set_primary(Behavior::Healthy);
    let has_returned = |window: &[RequestRecord]| failed(window) == 0 && served_by(window, PRIMARY) >= 9;
    wait_for_window("the repaired pods serve 9 of 10 requests", &mut load, 10, has_returned).await
}

/// A pod that sheds load may keep its third of the requests. The other two pods serve the rest, not the standby.
pub(super) async fn failing_pod_is_avoided(
    service: &TestService<'_>,
    client: &RecordingClient,
    kind: FailureKind,
) -> Result<()> {
    service.primary[0].set(kind.behavior());
    let mut load = client.load();
    wait_for_window("a request fails", &mut load, 1, |window| failed(window) == 1).await?;
    let limit = if kind == FailureKind::Overload { 20 } else { 4 };
    let what = format!("at most {limit} of 60 requests fail, and at most 6 go to the standby");
    wait_for_window(&what, &mut load, 60, |window| failed(window) <= limit && served_by(window, STANDBY) <= 6)
        .await
}

pub(super) async fn traffic_stays_if_all_pods_fail(
    service: &TestService<'_>,
    client: &RecordingClient,
) -> Result<()> {
    service.primary.iter().chain(&service.standby).for_each(|server| server.set(Behavior::Status(500)));
    check_traffic_stays(client.load(), SAMPLE_SIZE).await
}

pub(super) async fn traffic_stays_if_one_path_fails(client: &RecordingClient) -> Result<()> {
    let load = open_loop(|number| client.send([FAILING_PATH, "/", "/"][number % 3], None));
    check_traffic_stays(load, SAMPLE_SIZE / 3).await
}

/// Checks that the proxy fails no request itself, and that all three primary pods stay in use.
async fn check_traffic_stays(mut load: Load<'_>, expected_failures: usize) -> Result<()> {
    let records: Vec<_> = load.by_ref().take(SAMPLE_SIZE).collect().await;
    let (primary, standby, seen) =
        (served_by(&records, PRIMARY), served_by(&records, STANDBY), summary(&records));
    ensure!(primary + standby == records.len(), "not every request reached a pod: {seen}");
    ensure!(failed(&records) == expected_failures, "{expected_failures} requests should fail: {seen}");
    ensure!(standby <= records.len() / 4, "the standby got over a quarter of the requests: {seen}");
    wait_for_window(
        "each primary pod gets 4 of 30 requests, and the standby at most 4",
        &mut load,
        30,
        |window| {
            (0..3).all(|index| served_by(window, &primary_pod(index)) >= 4) && served_by(window, STANDBY) <= 4
        },
    )
    .await
}

pub(super) async fn standby_stays_unused(service: &TestService<'_>, client: &RecordingClient) -> Result<()> {
    service.set_primary(Behavior::Status(500));
    let records: Vec<_> = client.load().take(SAMPLE_SIZE).collect().await;
    ensure!(
        served_by(&records, PRIMARY) == records.len(),
        "only primary pods should answer: {}",
        summary(&records)
    );
    Ok(())
}

/// Replaces all three endpoints under load, while the removed pods keep running.
///
/// The marker service is exported after the change. When it answers, the caller and the gateway have the change too. A
/// removed pod's sidecar may get it a little later, so a few requests may still go there.
pub(super) async fn removed_pods_lose_traffic(
    service: &TestService<'_>,
    client: &RecordingClient,
    marker: &str,
    marker_client: &RecordingClient,
) -> Result<()> {
    service.path.primary.export(&service.name, &service.primary[3..])?;
    service.path.primary.export(marker, &service.primary[3..])?;
    let mut both =
        open_loop(|_| async { tokio::join!(marker_client.send("/", None), client.send("/", None)).0 });
    wait_for_window("the marker service answers", &mut both, 1, |window| failed(window) == 0).await?;
    drop(both);
    let records: Vec<_> = client.load().take(30).collect().await;
    let to_new_pods: usize = (3..6).map(|index| served_by(&records, &primary_pod(index))).sum();
    ensure!(
        failed(&records) == 0 && to_new_pods >= 25,
        "pods 3 to 5 should serve 25 of 30 requests, and none should fail: {}",
        summary(&records)
    );
    Ok(())
}
