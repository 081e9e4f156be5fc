//! Parses `resolv.conf` and the hosts file, with the defaults and limits of glibc. `sealane_runtime::dns` sends the queries.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

/// The usual path of `resolv.conf`.
pub const RESOLV_CONF_PATH: &str = "/etc/resolv.conf";
/// The usual path of the hosts file.
pub const HOSTS_PATH: &str = "/etc/hosts";
/// The maximum size of a pod's `resolv.conf` or hosts file.
pub const MAX_DNS_FILE_BYTES: u64 = 1 << 20;
/// The default port of a nameserver.
pub const DNS_PORT: u16 = 53;
/// Further nameservers are ignored.
pub const MAX_NAMESERVERS: usize = 3;
/// Kubernetes allows 32, and glibc has no limit.
const MAX_SEARCH_DOMAINS: usize = 256;
const MAX_NDOTS: usize = 15;
const MAX_ATTEMPTS: usize = 5;
const MAX_TIMEOUT_SECONDS: usize = 30;

/// The settings that decide how a name resolves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvConf {
    /// The nameservers, in the order in which they are tried.
    pub nameservers: Vec<SocketAddr>,
    /// The search domains, in lower case and without a final dot. The root domain is empty.
    pub search: Vec<String>,
    /// A name with fewer dots is tried in the search domains first.
    pub ndots: usize,
    /// How long to wait for one nameserver.
    pub timeout: Duration,
    /// The number of rounds over the nameservers.
    pub attempts: usize,
    /// Start at a random nameserver.
    pub rotate: bool,
    /// Query only over TCP.
    pub use_vc: bool,
    /// Accept UDP responses of more than 512 bytes.
    pub edns0: bool,
    /// Send no AAAA queries.
    pub no_aaaa: bool,
    /// Try a name without dots only in the search domains.
    pub no_tld_query: bool,
}

/// The settings of a process that override or complete `resolv.conf`.
#[derive(Debug, Clone)]
pub struct ResolverEnvironment {
    /// `LOCALDOMAIN`, which replaces the search domains.
    pub local_domain: Option<String>,
    /// `RES_OPTIONS`, which applies after the file's options.
    pub res_options: Option<String>,
    /// The machine's name. Its domain is the default search domain.
    pub hostname: String,
    /// Finds a network interface by name, for a nameserver such as `fe80::1%eth0`.
    pub interface_index: fn(&str) -> Option<u32>,
}

/// An absolute name that a lookup tries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchCandidate {
    /// The name, with a final dot.
    pub name: String,
    /// Whether a search domain was appended.
    pub has_search_domain: bool,
}

impl ResolvConf {
    /// Parses the file alone, and skips what it does not understand. Unlike with glibc, a nameserver may have a port.
    pub fn parse(text: &str) -> Self {
        Self::parse_with_zones(text, |_| None)
    }

    /// The settings of a process with this file and environment.
    pub fn of_process(text: &str, environment: &ResolverEnvironment) -> Self {
        let zone_index = |zone: &str| zone.parse().ok().or_else(|| (environment.interface_index)(zone));
        let mut conf = Self::parse_with_zones(text, zone_index);
        if conf.nameservers.is_empty() {
            conf.nameservers.push((Ipv4Addr::LOCALHOST, DNS_PORT).into());
        }
        if let Some(domains) = &environment.local_domain {
            conf.set_search(domains.split_whitespace());
        } else if conf.search.is_empty() {
            conf.set_search(environment.hostname.splitn(2, '.').skip(1));
        }
        for option in environment.res_options.as_deref().unwrap_or_default().split_whitespace() {
            conf.set_option(option);
        }
        conf
    }

    fn parse_with_zones(text: &str, zone_index: impl Fn(&str) -> Option<u32>) -> Self {
        let mut conf = ResolvConf {
            nameservers: Vec::new(),
            search: Vec::new(),
            ndots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            rotate: false,
            use_vc: false,
            edns0: false,
            no_aaaa: false,
            no_tld_query: false,
        };
        for line in text.lines() {
            let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace().peekable();
            let (Some(keyword), Some(&first)) = (words.next(), words.peek()) else { continue };
            match keyword {
                "nameserver" => conf.nameservers.extend(parse_nameserver(first, &zone_index)),
                "search" => conf.set_search(words),
                "domain" => conf.set_search(words.take(1)),
                "options" => words.for_each(|option| conf.set_option(option)),
                _ => {}
            }
        }
        conf.nameservers.truncate(MAX_NAMESERVERS);
        conf
    }

    fn set_search<'a>(&mut self, domains: impl Iterator<Item = &'a str>) {
        let domains = domains.map(|domain| domain.trim_matches('.').to_ascii_lowercase());
        self.search = domains.take(MAX_SEARCH_DOMAINS).collect();
    }

    fn set_option(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        let digits = value.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
        match (name, digits.parse::<usize>()) {
            ("ndots", Ok(dots)) => self.ndots = dots.min(MAX_NDOTS),
            ("attempts", Ok(attempts)) => self.attempts = attempts.clamp(1, MAX_ATTEMPTS),
            ("timeout", Ok(seconds)) => {
                self.timeout = Duration::from_secs(seconds.clamp(1, MAX_TIMEOUT_SECONDS) as u64);
            }
            ("rotate", _) => self.rotate = true,
            ("use-vc", _) => self.use_vc = true,
            ("edns0", _) => self.edns0 = true,
            ("no-aaaa", _) => self.no_aaaa = true,
            ("no-tld-query" | "no_tld_query", _) => self.no_tld_query = true,
            _ => {}
        }
    }

    /// The names that a lookup of `name` tries, in order.
    pub fn candidates(&self, name: &str) -> Vec<SearchCandidate> {
        if name.ends_with('.') {
            return vec![SearchCandidate { name: name.to_owned(), has_search_domain: false }];
        }
        let dots = name.matches('.').count();
        let root_first = (dots >= self.ndots).then_some("");
        let root_last = (dots > 0 || self.search.is_empty() || !self.no_tld_query).then_some("");
        let mut all = Vec::new();
        for domain in root_first.into_iter().chain(self.search.iter().map(String::as_str)).chain(root_last) {
            let has_search_domain = !domain.is_empty();
            let name = if has_search_domain { format!("{name}.{domain}.") } else { format!("{name}.") };
            let candidate = SearchCandidate { name, has_search_domain };
            if !all.contains(&candidate) {
                all.push(candidate);
            }
        }
        all
    }
}

fn parse_nameserver(word: &str, zone_index: impl Fn(&str) -> Option<u32>) -> Option<SocketAddr> {
    word.parse().map(|ip| SocketAddr::new(ip, DNS_PORT)).or_else(|_| word.parse()).ok().or_else(|| {
        let (ip, zone) = word.split_once('%')?;
        Some(SocketAddrV6::new(ip.parse().ok()?, DNS_PORT, 0, zone_index(zone)?).into())
    })
}

/// The names and aliases in a hosts file, each with its address.
pub fn hosts_entries(text: &str) -> impl Iterator<Item = (&str, IpAddr)> {
    let lines = text.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let address = words.next()?.parse::<IpAddr>().ok()?.to_canonical();
        Some(words.map(move |name| (name, address)))
    });
    lines.flatten()
}

#[cfg(test)]
mod tests;
