//! The init container that holds a pod back until its connections are captured.
//!
//! It asks for the worker's readiness at an address that only a capture rule leads to. The kubelet runs it in each new sandbox.

use crate::args::WaitArgs;
use anyhow::Result;
use sealane_capture::node::CAPTURE_TEST_ADDRESS;
use sealane_core::node_mode::{WORKER_ANNOTATION, WORKER_CONDITION, WORKER_REQUIRED};
use sealane_runtime::file;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time the container logs why it waits, and polls less often.
const ADVICE_DELAY: Duration = Duration::from_secs(10);
const SLOW_POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_ANNOTATION_BYTES: u64 = 256 * 1024;

pub(crate) async fn until_captured(args: &WaitArgs) -> Result<()> {
    let (started, mut is_late) = (Instant::now(), false);
    while !matches!(timeout(REQUEST_TIMEOUT, is_worker_ready()).await, Ok(Ok(true))) {
        if file::read_text(&args.annotation_file, MAX_ANNOTATION_BYTES)?.trim() != WORKER_REQUIRED {
            tracing::info!("the pod is not in node mode: it starts without capture");
            return Ok(());
        }
        if !is_late && started.elapsed() >= ADVICE_DELAY {
            is_late = true;
            tracing::warn!(
                "waiting for the node proxy: see the pod's condition {WORKER_CONDITION}, and `sealane status`. If Sealane is \
                 uninstalled, remove the pod's annotation {WORKER_ANNOTATION}"
            );
        }
        sleep(if is_late { SLOW_POLL_INTERVAL } else { POLL_INTERVAL }).await;
    }
    tracing::info!("the pod's connections are captured");
    Ok(())
}

async fn is_worker_ready() -> std::io::Result<bool> {
    let mut stream = TcpStream::connect(CAPTURE_TEST_ADDRESS).await?;
    stream.write_all(b"GET /readyz HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").await?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).await?;
    Ok(status == *b"HTTP/1.1 200")
}
