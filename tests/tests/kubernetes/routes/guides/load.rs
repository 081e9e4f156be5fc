//! Steady HTTP load from a pod's network namespace, over one connection and without retries.

use anyhow::{Context, Result, bail, ensure};
use sealane_demo::echo_app::Greeting;
use sealane_tests::blocking_http;
use sealane_tests::clusters::PodNetwork;
use std::io::BufReader;
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use tokio::sync::oneshot;

/// The pause between requests while no sample is taken.
const REQUEST_INTERVAL: Duration = Duration::from_millis(25);
/// The largest difference between a measured and an expected share, in percentage points.
const TOLERANCE: f64 = 3.0;

/// An HTTP/1.1 connection to the sample application.
pub(super) struct HttpConnection(BufReader<TcpStream>);

impl HttpConnection {
    pub(super) fn open(network: &PodNetwork, address: SocketAddr) -> Result<Self> {
        Ok(HttpConnection(BufReader::new(network.within(|| blocking_http::connect(address))?)))
    }

    /// Sends a request with extra header lines, and returns the name of the application that responds.
    pub(super) fn get(&mut self, headers: &str) -> Result<String> {
        let (status, body) = self.request("/", headers)?;
        ensure!(status == 200, "status {status}: {body}");
        Ok(serde_json::from_str::<Greeting>(&body)?.name)
    }

    /// Sends a request, and returns the status and the body of the response.
    pub(super) fn request(&mut self, path: &str, headers: &str) -> Result<(u16, String)> {
        blocking_http::get(&mut self.0, "shop", path, headers)
    }
}

/// The number of requests in a sample, and where their responders go.
type SampleRequest = (u32, oneshot::Sender<Result<Vec<String>>>);

/// A thread that sends requests until this is dropped. A failed request fails the next sample.
pub(super) struct SteadyLoad(mpsc::Sender<SampleRequest>);

impl SteadyLoad {
    pub(super) fn start(mut connection: HttpConnection) -> Self {
        let (sender, samples) = mpsc::channel::<SampleRequest>();
        std::thread::spawn(move || {
            let mut failure = None;
            loop {
                match samples.recv_timeout(REQUEST_INTERVAL) {
                    Ok((count, reply)) => {
                        let sample = || (0..count).map(|_| connection.get("")).collect();
                        drop(reply.send(failure.take().map_or_else(sample, Err)));
                    }
                    Err(RecvTimeoutError::Timeout) => failure = failure.or_else(|| connection.get("").err()),
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        });
        SteadyLoad(sender)
    }

    /// Checks the share of requests that the application `name` gets. 0 and 100 % must be exact.
    pub(super) async fn expect_share(&self, name: &str, percent: u32) -> Result<()> {
        // With this many requests, the tolerance is at least four standard deviations.
        let count = 200 + 2 * percent * (100 - percent);
        let (reply, sample) = oneshot::channel();
        if self.0.send((count, reply)).is_err() {
            bail!("the load has ended");
        }
        let hits = sample.await?.context("a request failed")?.iter().filter(|own| *own == name).count();
        let share = 100.0 * f64::from(u32::try_from(hits)?) / f64::from(count);
        let tolerance = if percent.is_multiple_of(100) { 0.0 } else { TOLERANCE };
        eprintln!("{name} got {share:.1} % of {count} requests; expected {percent} %");
        ensure!((share - f64::from(percent)).abs() <= tolerance, "{name} got {share:.1} %, not {percent} %");
        Ok(())
    }
}
