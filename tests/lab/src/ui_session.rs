//! Reads pages of the web UI without a browser.

use crate::WAIT_TIMEOUT;
use anyhow::{Context, Result};
use sealane_demo::harness::process::ChildProcess;
use sealane_demo::harness::{LocalFederation, LocalLab, wait};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A running `sealane ui`, with the cookie that its link sets.
pub struct UiSession {
    host: String,
    cookie: String,
    _process: ChildProcess,
}

impl UiSession {
    /// Starts `sealane ui`, and follows its link.
    pub async fn open(lab: &LocalLab, federation: &LocalFederation) -> Result<Self> {
        let context = federation.context.to_str().context("the path is not UTF-8")?;
        let ui = lab.launcher().start("ui", &["--context", context, "ui", "--no-open"])?;
        let (link, _) = wait::until("`sealane ui` prints its link", WAIT_TIMEOUT, async || {
            Ok(ui.log_text().lines().find_map(|line| line.strip_prefix("http://")).map(str::to_owned))
        })
        .await?;
        let (host, path) = link.split_at(link.find('/').context("the link has no path")?);
        let opened = get(host, path, "").await?;
        let cookie = opened.lines().find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
        let cookie = cookie.with_context(|| format!("no cookie in {opened}"))?;
        Ok(UiSession { host: host.to_owned(), cookie: cookie.to_owned(), _process: ui })
    }

    /// The whole response for a page.
    pub async fn get(&self, path: &str) -> Result<String> {
        get(&self.host, path, &self.cookie).await
    }
}

/// Sends a GET request, and returns the response's headers and body.
async fn get(host: &str, path: &str, cookie: &str) -> Result<String> {
    let mut stream = TcpStream::connect(host).await?;
    stream
        .write_all(format!("GET {path} HTTP/1.0\r\nHost: {host}\r\nCookie: {cookie}\r\n\r\n").as_bytes())
        .await?;
    let mut response = String::new();
    tokio::time::timeout(WAIT_TIMEOUT, stream.read_to_string(&mut response)).await??;
    Ok(response)
}
