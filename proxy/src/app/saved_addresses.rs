//! Saves the last addresses of the names of gateways and of the agent, so that a proxy that restarts during a DNS outage reaches them.
//!
//! The file has the format of `/etc/hosts`. A wrong address in it costs only a failed attempt, because TLS verifies the peer.

use sealane_core::net::resolv_conf::hosts_entries;
use sealane_runtime::egress::DnsCache;
use sealane_runtime::file::{self, FileAccess};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

const FILE_NAME: &str = "last-addresses.hosts";
/// The names with the latest lookups are saved. The others are mostly those of former gateways.
const MAX_NAMES: usize = 256;
/// A dial tries no more addresses of one name.
const MAX_ADDRESSES_PER_NAME: usize = 32;
/// It fits these names and addresses at their greatest length.
const MAX_FILE_BYTES: u64 = 4 << 20;
/// The minimum interval between saves, and the delay of a retry. Some names have other addresses in each answer.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// Restores the addresses in a state directory into the cache. Returns the task that saves its changes.
pub(super) fn restore(cache: &'static DnsCache, directory: &Path) -> impl Future<Output = ()> + use<> {
    let path = directory.join(FILE_NAME);
    match file::read_private_text(&path, MAX_FILE_BYTES) {
        Ok(text) => hosts_entries(&text).for_each(|(name, address)| cache.restore(name, address)),
        Err(error) if error.is_missing() => {}
        Err(error) => tracing::warn!(%error, "cannot read the saved addresses of gateways"),
    }
    save_changes(cache, path)
}

async fn save_changes(cache: &DnsCache, path: PathBuf) {
    loop {
        cache.changed().await;
        while !save(cache, path.clone()).await {
            sleep(SAVE_INTERVAL).await;
        }
        sleep(SAVE_INTERVAL).await;
    }
}

/// Returns whether the file was written.
async fn save(cache: &DnsCache, path: PathBuf) -> bool {
    let mut text = String::new();
    for (name, addresses) in cache.entries().iter().take(MAX_NAMES) {
        text.extend(
            addresses.iter().take(MAX_ADDRESSES_PER_NAME).map(|address| format!("{address} {name}\n")),
        );
    }
    let write = move || {
        file::write(&path, text.as_bytes(), FileAccess::Private)
            .inspect_err(|error| tracing::warn!(%error, "cannot save the addresses of gateways"))
            .is_ok()
    };
    spawn_blocking(write).await.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::tests::wait::eventually;
    use std::io;
    use std::net::SocketAddr;

    /// A cache whose nameserver has this answer, or fails.
    fn cache(answer: Option<Vec<SocketAddr>>) -> &'static DnsCache {
        let lookup = move |_| std::future::ready(answer.clone().ok_or_else(|| io::Error::other("SERVFAIL")));
        Box::leak(Box::new(DnsCache::new(lookup)))
    }

    #[tokio::test]
    async fn gateway_name_resolves_after_a_restart_during_a_dns_outage() {
        let directory = tempfile::tempdir().unwrap();
        let addresses: Vec<SocketAddr> =
            ["[2001:db8::1]:443", "192.0.2.1:443"].map(|at| at.parse().unwrap()).into();
        let before = cache(Some(addresses.clone()));
        tokio::spawn(restore(before, directory.path()));
        before.resolve("gateway.test", 443).await.unwrap();
        eventually("the addresses are saved", || directory.path().join(FILE_NAME).exists()).await;

        let restarted = cache(None);
        tokio::spawn(restore(restarted, directory.path()));
        assert_eq!(restarted.resolve("gateway.test", 443).await.unwrap(), addresses);
        assert!(restarted.resolve("other.test", 443).await.is_err());
    }
}
