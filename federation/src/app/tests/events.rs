//! Tests of the server-sent event stream, as a browser receives it.

use super::harness::{TEST_TIMEOUT, TestServers};
use crate::rest::problems::shared_problems;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use sealane_api::{FoundProblems, NewRevision, NewTraffic};
use sealane_core::time::Revision;
use sealane_diagnostics::problem::Code;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

/// Reads a server-sent event stream.
struct EventStreamReader {
    body: Incoming,
    text: String,
}

impl EventStreamReader {
    async fn new(bench: &TestServers, server: u64, headers: &[(&str, &str)]) -> Self {
        let response = bench.get_with(server, "/api/v1/events", headers).await;
        assert_eq!(response.status().as_u16(), 200);
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        EventStreamReader { body: response.into_body(), text: String::new() }
    }

    /// The next event, with its fields; `None` at the end of the stream.
    async fn next(&mut self) -> Option<String> {
        loop {
            if let Some((event, rest)) = self.text.split_once("\n\n") {
                let (event, rest) = (event.to_owned(), rest.to_owned());
                self.text = rest;
                return Some(event);
            }
            let frame = timeout(TEST_TIMEOUT, self.body.frame()).await.expect("there is news in time")?;
            let data = frame.expect("the stream ends in order").into_data().unwrap();
            self.text.push_str(std::str::from_utf8(&data).unwrap());
        }
    }

    /// Waits for the next event called `name` and returns its data.
    async fn of<T: DeserializeOwned>(&mut self, name: &str) -> T {
        loop {
            let event = self.next().await.expect("the stream goes on");
            let field = |field: &str| event.lines().find_map(|line| line.strip_prefix(field));
            if field("event: ") == Some(name) {
                return serde_json::from_str(field("data: ").unwrap()).unwrap();
            }
        }
    }

    async fn revision(&mut self) -> Revision {
        self.of::<NewRevision>("revision").await.revision.parse().unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn event_stream_reports_changes_and_resumes() {
    let bench = TestServers::new().await;
    let mut first = EventStreamReader::new(&bench, 1, &[]).await;
    let begun = first.revision().await;
    first.of::<FoundProblems>("problems").await;
    assert_eq!(first.of::<NewTraffic>("traffic").await, NewTraffic::default());
    bench.member(1, "east").await;
    let changed = first.revision().await;
    assert!(changed > begun, "{changed} after {begun}");

    let now = bench.servers[&1].serving.replica.state().1.revision().to_string();
    let mut again = EventStreamReader::new(&bench, 1, &[("last-event-id", &now)]).await;
    let event = again.next().await.unwrap();
    assert!(!event.contains(&format!("id: {now}\n")), "nothing was missed: {event}");
    let mut late = EventStreamReader::new(&bench, 1, &[("last-event-id", &begun.to_string())]).await;
    assert!(late.revision().await >= changed);

    // A stopping server closes the event streams instead of waiting for clients to close them.
    timeout(TEST_TIMEOUT, bench.stop()).await.unwrap();
    while again.next().await.is_some() {}
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_sent_without_a_leader() {
    let mut bench = TestServers::new().await;
    let other = bench.add_server().await;
    let collected = bench.servers[&1].serving.summaries.collect().await;
    shared_problems(&bench.servers[&1].serving, &collected).await;
    bench.servers.remove(&other).unwrap().stop().await;
    let mut status = bench.replica(1).status();
    timeout(TEST_TIMEOUT, status.wait_for(|status| status.leader.is_none())).await.unwrap().unwrap();
    let problems = shared_problems(&bench.servers[&1].serving, &collected).await;
    assert!(
        problems.iter().any(|problem| problem.code == Code::NoMajority),
        "a stale diagnosis: {problems:?}"
    );
    let mut reader = EventStreamReader::new(&bench, 1, &[]).await;
    reader.revision().await;
    let found: FoundProblems = reader.of("problems").await;
    assert!(found.problems.iter().any(|problem| problem.code == "no-majority"), "{found:?}");
    bench.stop().await;
}
