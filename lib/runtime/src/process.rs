//! Facts and limits of a Sealane process.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io;

/// The path of the proxy-only program in the image, which needs less memory than `sealane`.
pub const PROXY_PROGRAM: &str = "/sealane-proxy";

/// Raises the limit of open files to the hard limit, and returns it.
///
/// # Errors
/// Fails if the kernel refuses.
pub fn raise_descriptor_limit() -> io::Result<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum {
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    }
    Ok(maximum.unwrap_or(u64::MAX))
}
