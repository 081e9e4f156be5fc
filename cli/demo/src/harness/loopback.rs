//! Reserves a block of loopback addresses that no other local run uses.

use anyhow::{Context, Result, bail};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};

/// The maximum number of random loopback address blocks to try when looking for a free one.
const MAX_ATTEMPTS: usize = 64;
/// The number of /24 networks in a loopback address block.
const NETWORKS_PER_BLOCK: u8 = 16;

/// A block of sixteen /24 loopback networks in 127/8. A TCP listener on the block's last address reserves the block until
/// this value is dropped.
#[derive(Debug)]
pub struct LoopbackBlock {
    second: u8,
    third: u8,
    _lock: TcpListener,
}

impl LoopbackBlock {
    /// Reserves a random free block.
    ///
    /// # Errors
    /// Fails if every block tried is in use.
    pub fn reserve() -> Result<Self> {
        for _ in 0..MAX_ATTEMPTS {
            let [a, b] = sealane_trust::random::<2>()
                .context("the system did not provide random bytes for the loopback addresses")?;
            // Skip 127.0 to 127.15: other software uses them.
            if let Some(block) = Self::hold(16 + a % 239, b & !(NETWORKS_PER_BLOCK - 1)) {
                return Ok(block);
            }
        }
        bail!("found no free loopback addresses after {MAX_ATTEMPTS} attempts: other demos may be using them")
    }

    /// Reserves the block at `127.SECOND.THIRD.0`, where THIRD is a multiple of 16; `None` if another run has it. Random
    /// blocks never start at 127.255.
    #[must_use]
    pub fn hold(second: u8, third: u8) -> Option<Self> {
        let lock =
            SocketAddr::from((Ipv4Addr::new(127, second, third + (NETWORKS_PER_BLOCK - 1), 254), 47_007));
        Some(LoopbackBlock { second, third, _lock: TcpListener::bind(lock).ok()? })
    }

    /// The loopback address of a host (1 to 253) in one of the block's /24 networks (0 to 15).
    #[must_use]
    pub fn address(&self, network: u8, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, self.second, self.third + network % NETWORKS_PER_BLOCK, host)
    }

    /// A socket address in the reserved loopback block.
    #[must_use]
    pub fn socket(&self, network: u8, host: u8, port: u16) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(self.address(network, host)), port)
    }

    /// One /24 network of the reserved loopback address block, in CIDR notation.
    #[must_use]
    pub fn range(&self, network: u8) -> String {
        format!("{}/24", self.address(network, 0))
    }
}

impl fmt::Display for LoopbackBlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "127.{}.{}.0/20", self.second, self.third)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_blocks_never_overlap() {
        let blocks: Vec<LoopbackBlock> = (0..20).map(|_| LoopbackBlock::reserve().unwrap()).collect();
        let mut names: Vec<String> = blocks.iter().map(ToString::to_string).collect();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), 20);
        assert_eq!(blocks[0].range(3), format!("{}/24", blocks[0].address(3, 0)));
    }
}
