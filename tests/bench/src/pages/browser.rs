//! Browsers that are left open: each shows the page of all clusters, and keeps it new.

use anyhow::{Context, Result, bail, ensure};
use sealane_demo::harness::Federation;
use sealane_runtime::https::{Client, Coming};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::task::JoinSet;

/// The page that they show.
const PAGE: &str = "/ui/";
/// Where they hear of news.
const EVENTS: &str = "/api/v1/events";

/// Open browsers; they are closed when this is dropped.
pub(super) struct Browsers {
    all: JoinSet<Result<()>>,
    pages: Arc<AtomicU64>,
}

impl Browsers {
    /// Opens them, spread evenly over the servers.
    ///
    /// # Errors
    /// When a server does not let one listen.
    pub(super) async fn open(client: &Client, federation: &Federation, count: usize) -> Result<Self> {
        let (mut all, pages) = (JoinSet::new(), Arc::<AtomicU64>::default());
        for server in federation.servers.iter().cycle().take(count) {
            let server = format!("https://{}", server.status);
            let (status, events) = client.open(&format!("{server}{EVENTS}")).await?;
            ensure!(status.is_success(), "{server}{EVENTS} answers {status}");
            all.spawn(show(client.clone(), server, events, Arc::clone(&pages)));
        }
        Ok(Browsers { all, pages })
    }

    /// How many are open.
    pub(super) fn count(&self) -> usize {
        self.all.len()
    }

    /// # Errors
    /// When one of them was closed: then less was measured than it seems.
    pub(super) fn are_open(&mut self) -> Result<()> {
        match self.all.try_join_next() {
            None => Ok(()),
            Some(ended) => ended?.and_then(|()| bail!("a browser was closed")),
        }
    }

    /// How many pages they got so far.
    pub(super) fn pages(&self) -> u64 {
        self.pages.load(Ordering::Relaxed)
    }
}

/// Gets the page whenever there is news.
async fn show(client: Client, server: String, mut events: Coming, pages: Arc<AtomicU64>) -> Result<()> {
    loop {
        let piece = events.piece().await?.context("the server ended the events")?;
        // A line that begins with a colon only keeps the connection open.
        if piece.starts_with(b":") {
            continue;
        }
        let (status, _) = client.get(&format!("{server}{PAGE}")).await?;
        ensure!(status.is_success(), "{server}{PAGE} answers {status}");
        pages.fetch_add(1, Ordering::Relaxed);
    }
}
