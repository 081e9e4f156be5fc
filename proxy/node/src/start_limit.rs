//! Limits the workers that compete for the CPU while they start.
//!
//! If all workers of a busy node start at once, each is so slow that its connections to the agent time out. A worker that
//! waits for something else than the CPU, such as an unreachable agent, delays no other.

use crate::sandbox::read_proc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub(crate) const MAX_STARTING_WORKERS: usize = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A worker in an endless loop loses its permit after this time.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Holds a worker's start permit until the worker is ready, or needs no CPU.
pub(crate) async fn hold_permit<P>(permit: P, pid: u32, ready: impl Future) {
    let idle = async {
        sleep(POLL_INTERVAL).await;
        while is_runnable(pid) {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = timeout(PERMIT_TIMEOUT, ready) => {}
        () = idle => {}
    }
    drop(permit);
}

/// Whether a thread of the process runs, or waits for the CPU.
fn is_runnable(pid: u32) -> bool {
    let mut threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.any(|thread| {
        let stat = read_proc(pid, &format!("task/{}/stat", thread.file_name().to_string_lossy()));
        stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with('R'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::process::Command;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn a_worker_keeps_its_start_permit_only_while_it_needs_the_cpu() {
        let held_seconds = async |pid: u32, ready_after: u64| {
            let began = Instant::now();
            hold_permit((), pid, sleep(Duration::from_secs(ready_after))).await;
            began.elapsed().as_secs()
        };
        // This process runs whenever it reads its own state.
        let busy = std::process::id();
        assert_eq!([held_seconds(busy, 3).await, held_seconds(busy, 60).await], [3, 10]);
        let child = Command::new("sleep").arg("60").kill_on_drop(true).spawn().unwrap();
        let idle = child.id().unwrap();
        while !read_proc(idle, "stat").contains("(sleep) S") {
            std::thread::yield_now();
        }
        assert_eq!(held_seconds(idle, 60).await, 0);
    }
}
