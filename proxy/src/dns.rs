//! Resolves outside names as the pod would, and knows which addresses belong to which names.
//!
//! Invariant: an address belongs to a name only if the hosts file says so, or a nameserver of `resolv.conf` gave it to this
//! proxy in the answer for that name, or for an ExternalName Service with that target.

pub(crate) mod forwarder;
mod known_addresses;
#[cfg(test)]
mod tests;

pub(crate) use sealane_runtime::dns::ResolveError;

use arc_swap::ArcSwap;
use known_addresses::KnownAddresses;
use sealane_core::net::resolv_conf::{
    HOSTS_PATH, MAX_DNS_FILE_BYTES, RESOLV_CONF_PATH, ResolvConf, hosts_entries,
};
use sealane_route::egress::{HostName, may_be_service};
use sealane_runtime::dns::DnsClient;
use sealane_runtime::egress::DnsCache;
use sealane_runtime::file::{self, FileError};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// The timeout of a lookup, with all its search domains and retries. A connection waits for it.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that the nameservers share for one name of the search order. After a silent search domain, the rest of the lookup's
/// timeout remains for the name itself.
const ROUND_TIMEOUT: Duration = Duration::from_secs(3);
/// A lookup that has failed within this time, as by SERVFAIL, is retried. The rest of its timeout is enough for another round.
const RETRY_DEADLINE: Duration = Duration::from_secs(1);
/// The maximum number of concurrent lookups. Each has two sockets.
const MAX_LOOKUPS: usize = 256;

/// A stub resolver with the pod's settings.
#[derive(Debug)]
pub(crate) struct Resolver {
    /// The entries of the hosts file. They come before DNS.
    hosts: ArcSwap<Vec<(HostName, IpAddr)>>,
    conf: ResolvConf,
    /// Whether `conf` comes from a file that was named, instead of from that of this process.
    is_conf_named: bool,
    mark: Option<u32>,
    cache: DnsCache,
    known: Arc<KnownAddresses>,
    /// Whether the pod's queries over UDP are captured. Those over TCP are captured in every meshed pod, but are only a few of all.
    has_captured: AtomicBool,
}

impl Resolver {
    /// Reads the files once. Only a file that was named must be readable: without a policy, a proxy needs neither.
    pub(crate) fn load(
        resolv_conf: Option<&Path>,
        hosts: Option<&Path>,
        mark: Option<u32>,
    ) -> Result<Self, FileError> {
        let read = |path: Option<&Path>, default: &str| match file::read_text(
            path.unwrap_or(Path::new(default)),
            MAX_DNS_FILE_BYTES,
        ) {
            Err(error) if path.is_none() => {
                tracing::info!(%error, "outside names are resolved without this file");
                Ok(Default::default())
            }
            read => read,
        };
        let resolver = Self::new(&read(resolv_conf, RESOLV_CONF_PATH)?, &read(hosts, HOSTS_PATH)?, mark);
        Ok(Resolver { is_conf_named: resolv_conf.is_some(), ..resolver })
    }

    /// A resolver for these contents of `resolv.conf` and the hosts file.
    pub(crate) fn new(resolv_conf: &str, hosts: &str, mark: Option<u32>) -> Self {
        let mut conf = ResolvConf::parse(resolv_conf);
        conf.timeout = conf.timeout.min(ROUND_TIMEOUT / conf.nameservers.len().max(1) as u32);
        // After a timeout, a second round would end too late. The transport retransmits lost queries within the first.
        let attempts = std::mem::replace(&mut conf.attempts, 1);
        let known = Arc::new(KnownAddresses::new(conf.search.clone()));
        let client = DnsClient::new(mark).with_observer(Arc::<KnownAddresses>::clone(&known));
        let shared = Arc::new((client, conf.clone(), Semaphore::new(MAX_LOOKUPS)));
        let cache = DnsCache::new(move |name| {
            let shared = Arc::clone(&shared);
            async move {
                let (client, conf, lookups) = &*shared;
                let _permit =
                    lookups.try_acquire().map_err(|_| io::ErrorKind::from(ResolveError::Overloaded))?;
                let addresses = timeout(LOOKUP_TIMEOUT, look_up(client, conf, &name, attempts))
                    .await?
                    .map_err(io::ErrorKind::from)?;
                Ok(addresses.into_iter().map(|address| SocketAddr::new(address, 0)).collect())
            }
        });
        Resolver {
            hosts: ArcSwap::from_pointee(parse_hosts(hosts)),
            conf,
            is_conf_named: false,
            mark,
            cache,
            known,
            has_captured: AtomicBool::new(false),
        }
    }

    /// The addresses of a name: at least one, and IPv4 first. While lookups fail, they are those of the proxy's last answer, or else
    /// those that the pod has got.
    pub(crate) async fn resolve(&self, name: &HostName) -> Result<Arc<[IpAddr]>, ResolveError> {
        let mut addresses: Vec<_> =
            self.hosts.load().iter().filter(|(host, _)| host == name).map(|(_, ip)| *ip).collect();
        if addresses.is_empty() {
            let resolved = self.cache.resolve_fresh(name.as_str(), 0).await;
            addresses = match resolved.map_err(|error| ResolveError::from(error.kind())) {
                Ok(resolved) => resolved.iter().map(SocketAddr::ip).collect(),
                Err(ResolveError::NotFound) => return Err(ResolveError::NotFound),
                Err(error) => {
                    Some(self.known.addresses_of(name)).filter(|known| !known.is_empty()).ok_or(error)?
                }
            };
        }
        addresses.sort_by_key(IpAddr::is_ipv6);
        Ok(addresses.into())
    }

    /// Whether an address is known to belong to a name. It sends no query.
    pub(crate) fn is_known(&self, name: &HostName, address: IpAddr) -> bool {
        self.names_of(address).contains(name)
    }

    /// The known names of an address: those of the hosts file, and then the most recently answered first.
    pub(crate) fn names_of(&self, address: IpAddr) -> Vec<HostName> {
        let mut names = self.listed_names(address);
        names.extend(self.known.names_of(address.to_canonical()).iter().map(|known| known.name.clone()));
        names
    }

    /// The names by which the pod may have found an address. Unless its queries are captured, all answers are the proxy's own.
    pub(crate) fn pod_names_of(&self, address: IpAddr) -> Vec<HostName> {
        if self.has_captured.load(Ordering::Relaxed) {
            self.names_of(address)
        } else {
            self.listed_names(address)
        }
    }

    fn listed_names(&self, address: IpAddr) -> Vec<HostName> {
        let hosts = self.hosts.load();
        hosts.iter().filter(|(_, ip)| *ip == address.to_canonical()).map(|(host, _)| host.clone()).collect()
    }

    /// The CNAME targets in the answers that had an address. They are not known to have it.
    pub(crate) fn cnames_of(&self, address: IpAddr) -> Vec<HostName> {
        self.known.names_of(address.to_canonical()).iter().flat_map(|known| known.cnames.clone()).collect()
    }

    /// The target of the ExternalName Service `name`, if its answer had the address.
    pub(crate) fn external_name(&self, name: &HostName, address: IpAddr) -> Option<HostName> {
        self.known
            .names_of(address.to_canonical())
            .iter()
            .find(|known| known.name == *name)?
            .external_name
            .clone()
    }

    /// Whether a name could be that of a Service of this cluster.
    pub(crate) fn may_be_service(&self, name: &HostName) -> bool {
        may_be_service(name, &self.conf.search)
    }

    pub(crate) fn is_conf_named(&self) -> bool {
        self.is_conf_named
    }

    /// Whether one of the pod's nameservers listens there.
    pub(crate) fn is_nameserver(&self, address: SocketAddr) -> bool {
        self.conf.nameservers.contains(&address)
    }
}

async fn look_up(
    client: &DnsClient,
    conf: &ResolvConf,
    name: &str,
    attempts: usize,
) -> Result<Vec<IpAddr>, ResolveError> {
    let started = Instant::now();
    for _ in 1..attempts {
        match client.look_up(conf, name).await {
            Err(ResolveError::Unavailable) if started.elapsed() < RETRY_DEADLINE => {}
            result => return result,
        }
    }
    client.look_up(conf, name).await
}

fn parse_hosts(text: &str) -> Vec<(HostName, IpAddr)> {
    hosts_entries(text).filter_map(|(name, address)| Some((HostName::parse(name)?, address))).collect()
}
