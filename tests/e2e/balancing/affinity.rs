//! The scenarios of affinity: by a hashed cookie or header, and by a cookie that the proxy sets.

use super::records::{PRIMARY, failed, primary_pod, served_by, summary, wait_for_window};
use super::service::TestService;
use anyhow::{Context, Result, ensure};
use futures::{StreamExt, stream};
use sealane_lab::faults::application::{APPLICATION_COOKIE, Behavior};
use sealane_lab::faults::client::{RecordingClient, RequestRecord, open_loop};

const USER_HEADER: &str = "x-user";
/// Enough users that they do not all get one pod by chance.
const USERS: usize = 20;

pub(super) async fn cookie_keeps_its_pod(client: &RecordingClient) -> Result<()> {
    let first = send_each(client, "cookie", &users(USERS)).await?;
    for _ in 0..2 {
        let moved = count_moved(&first, &send_each(client, "cookie", &users(USERS)).await?);
        ensure!(moved == 0, "{moved} of {USERS} cookies reached another pod than before");
    }
    Ok(())
}

/// The second caller has no warm-up, so its very first requests must find the right pods.
pub(super) async fn callers_pick_the_same_pod(
    first: &RecordingClient,
    second: &RecordingClient,
) -> Result<()> {
    let expected = send_each(first, USER_HEADER, &users(USERS)).await?;
    let cold = count_moved(&expected, &send_each(second, USER_HEADER, &users(USERS)).await?);
    let warm = count_moved(&expected, &send_each(second, USER_HEADER, &users(USERS)).await?);
    ensure!(
        cold + warm == 0,
        "the second caller sent {cold} of {USERS} users to another pod, and then {warm}"
    );
    Ok(())
}

pub(super) async fn new_pod_moves_few_users(
    service: &TestService<'_>,
    client: &RecordingClient,
) -> Result<()> {
    let before = send_each(client, USER_HEADER, &users(60)).await?;
    service.path.primary.export(&service.name, &service.primary)?;
    let mut load = open_loop(|user| client.send("/", Some((USER_HEADER, user.to_string()))));
    wait_for_window("the sixth pod answers", &mut load, 1, |window| served_by(window, &primary_pod(5)) == 1)
        .await?;
    drop(load);
    let after = send_each(client, USER_HEADER, &users(60)).await?;
    // A sixth is 10 users, with a standard deviation of 3.
    let moved = count_moved(&before, &after);
    ensure!((1..=24).contains(&moved), "{moved} of 60 users moved, not about a sixth: {}", summary(&after));
    Ok(())
}

pub(super) async fn user_leaves_a_failing_pod(
    service: &TestService<'_>,
    client: &RecordingClient,
) -> Result<()> {
    let send = || client.send("/", Some((USER_HEADER, "alice".to_owned())));
    let first = send().await;
    let index = (0..3).find(|&index| first.pod == Some(primary_pod(index)));
    let index = index.with_context(|| format!("no primary pod answered: {first:?}"))?;
    service.primary[index].set(Behavior::Status(503));
    let records: Vec<_> = open_loop(|_| send()).take(40).collect().await;
    let has_one_pod = (0..3).any(|other| served_by(&records, &primary_pod(other)) == records.len());
    ensure!(
        failed(&records) == 0 && has_one_pod,
        "pod {index} fails, so one other primary pod should serve its user: {}",
        summary(&records)
    );
    Ok(())
}

pub(super) async fn session_reaches_the_issuing_pod(
    service: &TestService<'_>,
    first: &RecordingClient,
    second: &RecordingClient,
) -> Result<()> {
    // Log in until two pods have issued sessions.
    let mut logins = Vec::new();
    wait_for_window("two pods have issued sessions", &mut first.load(), USERS, |window| {
        logins = window.to_vec();
        failed(window) == 0 && has_several_pods(window)
    })
    .await?;
    let cookies: Vec<String> = logins.iter().map(|login| login.cookies.join("; ")).collect();
    for cookie in &cookies {
        let has_both = cookie.contains("endpoint=") && cookie.contains(APPLICATION_COOKIE);
        ensure!(has_both, "the proxy and the application should each set a cookie: {cookie}");
        let has_address =
            service.primary.iter().any(|server| cookie.contains(&server.address.ip().to_string()));
        ensure!(!has_address, "a cookie reveals an address: {cookie}");
    }
    for (caller, client) in [("the same", first), ("another", second)] {
        let moved = count_moved(&logins, &send_each(client, "cookie", &cookies).await?);
        ensure!(moved == 0, "through {caller} caller, {moved} of {USERS} sessions missed the issuing pod");
    }
    Ok(())
}

/// Values that identify users, as a cookie or as any other header.
fn users(count: usize) -> Vec<String> {
    (0..count).map(|user| format!("user={user}")).collect()
}

/// Sends one request with each value of a header. Fails unless all succeed, at more than one primary pod.
async fn send_each(client: &RecordingClient, header: &str, values: &[String]) -> Result<Vec<RequestRecord>> {
    let requests = stream::iter(values).map(|value| client.send("/", Some((header, value.clone()))));
    let records: Vec<_> = requests.buffered(3).collect().await;
    let is_served = failed(&records) == 0 && served_by(&records, PRIMARY) == records.len();
    ensure!(
        is_served && has_several_pods(&records),
        "several primary pods should serve all users: {}",
        summary(&records)
    );
    Ok(records)
}

fn has_several_pods(records: &[RequestRecord]) -> bool {
    records.iter().any(|record| record.pod != records[0].pod)
}

fn count_moved(before: &[RequestRecord], after: &[RequestRecord]) -> usize {
    before.iter().zip(after).filter(|(before, after)| before.pod != after.pod).count()
}
