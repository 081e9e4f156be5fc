//! Steady HTTP load from inside a pod's network, on new connections and on connections that are never reopened.

use super::fixture::eventually;
use anyhow::{Context, Result, ensure};
use sealane_tests::clusters::PodNetwork;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The path of each request on a new connection. A recording finds it if the call is not encrypted.
pub(super) const SECRET_PATH: &str = "/secret-of-the-client";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// The rounds that each check waits for.
const ROUNDS_PER_CHECK: u64 = 20;

pub(super) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(super) fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT)?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        Ok(Connection(BufReader::new(stream)))
    }

    pub(super) fn get(&mut self, path: &str) -> Result<()> {
        self.body(path).map(drop)
    }

    /// Sends a request with a bearer token, and returns the status of the response.
    pub(super) fn status(mut self, path: &str, token: &str) -> Result<u16> {
        let request =
            format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {token}\r\n\r\n");
        self.0.get_mut().write_all(request.as_bytes())?;
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        Ok(line.split_whitespace().nth(1).context("no response")?.parse()?)
    }

    /// Sends a request, and returns the body of a successful response.
    pub(super) fn body(&mut self, path: &str) -> Result<String> {
        self.0.get_mut().write_all(format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n").as_bytes())?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(self.0.read_line(&mut head)? > 0, "the connection closed after {head:?}");
        }
        ensure!(head.starts_with("HTTP/1.1 200"), "{head}");
        let length =
            head.lines().find_map(|line| line.strip_prefix("content-length: ")).context("no length")?;
        let mut body = vec![0; length.parse()?];
        self.0.read_exact(&mut body)?;
        Ok(String::from_utf8(body)?)
    }
}

#[derive(Default)]
struct LoadCounts {
    rounds: u64,
    failures: Vec<String>,
}

/// The load ends when this is dropped.
pub(super) struct SteadyLoad(Arc<Mutex<LoadCounts>>);

impl SteadyLoad {
    pub(super) fn start(network: PodNetwork, targets: Vec<SocketAddr>) -> Result<Self> {
        let mut kept: Vec<Connection> =
            network.within(|| targets.iter().map(|target| Connection::open(*target)).collect())?;
        let counts = Arc::new(Mutex::new(LoadCounts::default()));
        let shared = Arc::downgrade(&counts);
        let run = move || {
            while let Some(counts) = shared.upgrade() {
                let mut failures = Vec::new();
                for (target, kept) in targets.iter().zip(&mut kept) {
                    let new = Connection::open(*target).and_then(|mut new| new.get(SECRET_PATH));
                    failures
                        .extend(new.err().map(|error| format!("a new connection to {target}: {error:#}")));
                    failures.extend(
                        kept.get("/")
                            .err()
                            .map(|error| format!("the long-lived connection to {target}: {error:#}")),
                    );
                }
                let mut locked = counts.lock().unwrap_or_else(PoisonError::into_inner);
                locked.rounds += 1;
                locked.failures.extend(failures);
                drop(locked);
                std::thread::sleep(ROUND_INTERVAL);
            }
            Ok(())
        };
        std::thread::spawn(move || network.within(run));
        Ok(SteadyLoad(counts))
    }

    /// Waits for more rounds, and fails if any request has failed since the start.
    pub(super) async fn assert_no_failures(&self, meanwhile: &str) -> Result<()> {
        let counts = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let enough = counts().rounds + ROUNDS_PER_CHECK;
        eventually("more calls are made", async || {
            let counts = counts();
            Ok(counts.rounds >= enough || !counts.failures.is_empty())
        })
        .await?;
        let failures = &counts().failures;
        ensure!(
            failures.is_empty(),
            "{} calls failed while {meanwhile}: {:#?}",
            failures.len(),
            &failures[..failures.len().min(8)]
        );
        Ok(())
    }
}
