//! The stub resolver of all Sealane programs. It follows glibc, also in a program that is linked with musl (ADR 62).
//! On macOS, the C library resolves all names.
//!
//! This file selects the source of a name's addresses. `client` queries nameservers, and `egress::DnsCache` caches the results.

mod address_order;
mod client;
mod response;
#[cfg(test)]
mod tests;
pub mod transport;
mod zone;

pub use client::{DnsClient, ResolveError, ResponseObserver};
pub use response::DnsResponse;
pub use zone::{ZoneNotServed, probe_zone};

use crate::env::env_var;
use crate::error_text::describe_dns_error;
use crate::file::{self, FileError};
use sealane_core::net::resolv_conf::{
    HOSTS_PATH, RESOLV_CONF_PATH, ResolvConf, ResolverEnvironment, hosts_entries,
};
use sealane_core::text::encoding;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

const NSSWITCH_PATH: &str = "/etc/nsswitch.conf";
/// A hosts file with a blocklist has tens of megabytes.
const MAX_FILE_BYTES: u64 = 128 << 20;
/// The maximum number of concurrent lookups. Each has two sockets. Further lookups wait.
const MAX_LOOKUPS: usize = 512;

/// The C library of a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CLibrary {
    Glibc,
    Musl,
    /// Only this library knows the nameservers of each domain, such as those of a VPN. `resolv.conf` lacks them.
    MacOs,
}

const C_LIBRARY: CLibrary = match (cfg!(target_os = "linux"), cfg!(target_env = "gnu")) {
    (true, true) => CLibrary::Glibc,
    (true, false) => CLibrary::Musl,
    (false, _) => CLibrary::MacOs,
};

/// Where the addresses of a name come from.
#[derive(Debug, PartialEq, Eq)]
enum AddressSource {
    CLibrary,
    Local(Vec<IpAddr>),
    Nameservers(ResolvConf),
}

/// Resolves a name or an IP address with this machine's current settings. Returns at least one address, the preferred one first.
///
/// # Errors
/// Fails if the name has no address, or no nameserver answers.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    // These queries have no socket mark, so capture rules treat them like the application's.
    static CLIENT: DnsClient = DnsClient::new(None);
    static LOOKUPS: Semaphore = Semaphore::const_new(MAX_LOOKUPS);
    if let Ok(ip) = host.parse() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let _permit = LOOKUPS.acquire().await.map_err(io::Error::other)?;
    let name = host.to_owned();
    let source = spawn_blocking(move || select_source(&name, C_LIBRARY, read_settings)).await?;
    let mut found = match source.map_err(io::Error::other)? {
        #[expect(clippy::disallowed_methods, reason = "only the C library can load NSS modules")]
        AddressSource::CLibrary => return Ok(tokio::net::lookup_host((host, port)).await?.collect()),
        AddressSource::Local(found) => found,
        AddressSource::Nameservers(conf) => CLIENT.look_up(&conf, host).await.map_err(lookup_error)?,
    };
    address_order::sort(&mut found, address_order::source_address);
    Ok(found.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
}

/// Like [`resolve`], for a `HOST:PORT`.
///
/// # Errors
/// Also fails without a valid port.
pub async fn resolve_authority(authority: &str) -> io::Result<Vec<SocketAddr>> {
    let parts = authority.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parts.ok_or_else(|| io::Error::new(ErrorKind::InvalidInput, "expected HOST:PORT"))?;
    resolve(host.trim_matches(['[', ']']), port).await
}

fn lookup_error(error: ResolveError) -> io::Error {
    io::Error::other(match error {
        ResolveError::NotFound => describe_dns_error("the nameservers do not know it"),
        error => describe_dns_error(error),
    })
}

fn select_source(
    host: &str,
    library: CLibrary,
    read: impl Fn(&str) -> Result<String, FileError>,
) -> Result<AddressSource, FileError> {
    let needs_library = match library {
        CLibrary::Glibc => needs_nss(&read(NSSWITCH_PATH)?),
        CLibrary::Musl => false,
        CLibrary::MacOs => true,
    };
    if needs_library || is_numeric(host) {
        return Ok(AddressSource::CLibrary);
    }
    let hosts = read(HOSTS_PATH)?;
    let listed: Vec<_> =
        hosts_entries(&hosts).filter(|(name, _)| name.eq_ignore_ascii_case(host)).map(|(_, ip)| ip).collect();
    Ok(if !listed.is_empty() {
        AddressSource::Local(listed)
    } else if host.trim_end_matches('.').eq_ignore_ascii_case("localhost") {
        AddressSource::Local(vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()])
    } else {
        AddressSource::Nameservers(ResolvConf::of_process(&read(RESOLV_CONF_PATH)?, &environment()))
    })
}

/// Whether a host is an address in a notation that only the C library parses, such as `127.1` or `fe80::1%eth0`.
fn is_numeric(host: &str) -> bool {
    let is_number = |part: &str| match part.strip_prefix("0x") {
        Some(hex) => u32::from_str_radix(hex, 16).is_ok(),
        None => part.parse::<u64>().is_ok(),
    };
    host.contains(':') || host.split('.').all(is_number)
}

/// Whether `nsswitch.conf` asks for anything but the hosts file and then DNS.
fn needs_nss(nsswitch: &str) -> bool {
    let mut lines = nsswitch.lines().filter_map(|line| line.split('#').next()?.split_once(':'));
    lines.any(|(database, sources)| {
        database.trim() == "hosts" && sources.split_whitespace().ne(["files", "dns"])
    })
}

/// As with glibc, a missing or forbidden file is empty, but a transient error fails the lookup.
fn read_settings(path: &str) -> Result<String, FileError> {
    match file::read_if_exists(Path::new(path), MAX_FILE_BYTES) {
        Err(FileError::NotAFile(_)) => Ok(String::new()),
        Err(FileError::Io { source, .. }) if source.kind() == ErrorKind::PermissionDenied => {
            Ok(String::new())
        }
        read => Ok(encoding::decode(&read?.unwrap_or_default())),
    }
}

fn environment() -> ResolverEnvironment {
    ResolverEnvironment {
        local_domain: env_var("LOCALDOMAIN"),
        res_options: env_var("RES_OPTIONS"),
        hostname: rustix::system::uname().nodename().to_string_lossy().into_owned(),
        #[cfg(target_os = "linux")]
        interface_index: |name| {
            rustix::net::netdevice::name_to_index(std::os::unix::net::UnixDatagram::unbound().ok()?, name)
                .ok()
        },
        #[cfg(not(target_os = "linux"))]
        interface_index: |_| None,
    }
}
