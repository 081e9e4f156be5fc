//! Selects the proxy for a connection from the environment variables that curl, kubectl and Go programs use.

use super::forward_proxy::{ForwardProxy, ProxyUrlError};
use super::{EgressTarget, without_brackets};
use sealane_core::net::cidr::Cidr;
use std::net::IpAddr;

/// The proxy environment variables. An upper-case name takes precedence over its lower-case form.
pub const PROXY_ENV_VARS: [&str; 8] = [
    "HTTPS_PROXY",
    "https_proxy",
    "HTTP_PROXY",
    "http_proxy",
    "ALL_PROXY",
    "all_proxy",
    "NO_PROXY",
    "no_proxy",
];

/// A configured forward proxy, or the error in its URL. The error is reported only for connections that would use that
/// proxy.
type ProxySetting = Result<ForwardProxy, ProxyUrlError>;

/// The parsed proxy settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ProxyRules {
    /// The proxy for TLS targets.
    https: Option<ProxySetting>,
    /// The proxy for plaintext targets.
    http: Option<ProxySetting>,
    no_proxy: Vec<NoProxyEntry>,
    loopback: LoopbackPolicy,
}

/// Whether loopback targets go through the proxy. A remote proxy would connect to its own loopback interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LoopbackPolicy {
    /// Loopback targets use the proxy only if the proxy itself has a loopback address.
    IfProxyIsLocal,
    Never,
    Always,
}

/// One entry of `NO_PROXY`, parsed as Go programs do.
#[derive(Debug, Clone, PartialEq, Eq)]
enum NoProxyEntry {
    /// `*`: matches every host.
    All,
    /// A CIDR range, such as `10.0.0.0/8`.
    Network(Cidr),
    /// An IP address with an optional port, such as `10.0.0.1` or `[::1]:443`.
    Address(IpAddr, Option<u16>),
    /// `example.org` also matches its subdomains. `.example.org` and `*.example.org` match only subdomains.
    Domain { name: String, itself: bool, port: Option<u16> },
}

impl ProxyRules {
    /// Reads the rules from environment variables. An empty variable counts as unset.
    pub(super) fn of(variable: impl Fn(&str) -> Option<String>) -> Self {
        let first = |names: &[&str]| {
            names.iter().find_map(|name| {
                let text = variable(name).filter(|text| !text.trim().is_empty())?;
                Some(((*name).to_owned(), text))
            })
        };
        let proxy = |names: &[&str]| first(names).map(|(name, text)| ForwardProxy::parse(&name, &text));
        let [https, https_small, http, http_small, all, all_small, no, no_small] = PROXY_ENV_VARS;
        let (https, http) =
            (proxy(&[https, https_small, all, all_small]), proxy(&[http, http_small, all, all_small]));
        let no_proxy = first(&[no, no_small]).map(|(_, text)| parse_no_proxy(&text)).unwrap_or_default();
        ProxyRules { https, http, no_proxy, loopback: LoopbackPolicy::IfProxyIsLocal }
    }

    /// Reads the rules as kubectl does: ignores `ALL_PROXY`, and never proxies loopback targets.
    pub(super) fn of_kubectl(variable: impl Fn(&str) -> Option<String>) -> Self {
        let lookup = |name: &str| variable(name).filter(|_| !name.eq_ignore_ascii_case("ALL_PROXY"));
        ProxyRules { loopback: LoopbackPolicy::Never, ..ProxyRules::of(lookup) }
    }

    /// Whether no proxy is configured.
    pub(super) fn is_empty(&self) -> bool {
        self.https.is_none() && self.http.is_none()
    }

    /// Rules that use one forward proxy for all connections.
    pub(super) fn always(proxy: ForwardProxy) -> Self {
        let named = Some(Ok(proxy));
        ProxyRules {
            https: named.clone(),
            http: named,
            no_proxy: Vec::new(),
            loopback: LoopbackPolicy::Always,
        }
    }

    pub(super) fn proxy(&self, target: &EgressTarget) -> Result<Option<&ForwardProxy>, ProxyUrlError> {
        let named = if target.tls { &self.https } else { &self.http };
        let Some(named) = named else { return Ok(None) };
        let host = target.host.trim_end_matches('.').to_ascii_lowercase();
        if self.no_proxy.iter().any(|e| e.matches(&host, target.port)) {
            return Ok(None);
        }
        let here = is_loopback(&host);
        match (named, self.loopback) {
            (_, LoopbackPolicy::Never) if here => Ok(None),
            (Ok(proxy), LoopbackPolicy::IfProxyIsLocal) if here && !is_loopback(proxy.host()) => Ok(None),
            (Ok(proxy), _) => Ok(Some(proxy)),
            (Err(_), LoopbackPolicy::IfProxyIsLocal) if here => Ok(None),
            (Err(error), _) => Err(error.clone()),
        }
    }
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}

/// Parses entries separated by commas or whitespace. Skips invalid entries, as other tools do.
fn parse_no_proxy(text: &str) -> Vec<NoProxyEntry> {
    text.split(|c: char| c == ',' || c.is_whitespace()).filter_map(NoProxyEntry::parse).collect()
}

impl NoProxyEntry {
    fn parse(text: &str) -> Option<Self> {
        let text = text.to_ascii_lowercase();
        if text == "*" {
            return Some(NoProxyEntry::All);
        }
        if text.contains('/') {
            return text.parse().ok().map(NoProxyEntry::Network);
        }
        if let Ok(address) = text.parse() {
            return Some(NoProxyEntry::Address(address, None));
        }
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) => (host, Some(port.parse().ok()?)),
            None => (text.as_str(), None),
        };
        if let Ok(address) = without_brackets(host).parse() {
            return Some(NoProxyEntry::Address(address, port));
        }
        let below = host.strip_prefix('*').unwrap_or(host).strip_prefix('.');
        let name = below.unwrap_or(host).trim_end_matches('.');
        (!name.is_empty()).then(|| NoProxyEntry::Domain {
            name: name.to_owned(),
            itself: below.is_none(),
            port,
        })
    }

    fn matches(&self, host: &str, to: u16) -> bool {
        let address = || host.parse::<IpAddr>().ok().map(|a| a.to_canonical());
        match self {
            NoProxyEntry::All => true,
            NoProxyEntry::Network(network) => address().is_some_and(|a| network.contains(a)),
            NoProxyEntry::Address(one, port) => {
                address() == Some(one.to_canonical()) && port.is_none_or(|port| port == to)
            }
            NoProxyEntry::Domain { name, itself, port } => {
                let above = host.strip_suffix(name.as_str());
                above.is_some_and(|above| above.ends_with('.') || (*itself && above.is_empty()))
                    && port.is_none_or(|port| port == to)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(variables: &[(&str, &str)], name: &str) -> Option<String> {
        variables.iter().find(|(n, _)| *n == name).map(|(_, value)| (*value).to_owned())
    }

    fn rules(variables: &[(&str, &str)]) -> ProxyRules {
        ProxyRules::of(|name| value(variables, name))
    }

    fn of_kubectl(variables: &[(&str, &str)]) -> ProxyRules {
        ProxyRules::of_kubectl(|name| value(variables, name))
    }

    /// The host of the forward proxy that the rules select for a target, or `-` for a direct connection.
    fn proxy_host(rules: &ProxyRules, target: &str) -> String {
        let (scheme, authority) = target.split_once("://").unwrap();
        let (host, port) = authority.rsplit_once(':').unwrap();
        let target =
            EgressTarget { host: host.to_owned(), port: port.parse().unwrap(), tls: scheme == "https" };
        match rules.proxy(&target) {
            Ok(proxy) => proxy.map_or("-", ForwardProxy::host).to_owned(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn first_non_empty_variable_wins() {
        let far = "https://fed.example:7443";
        type Case<'a> = (&'a [(&'a str, &'a str)], &'a str, &'a str);
        let cases: [Case<'_>; 9] = [
            (&[], far, "-"),
            (&[("HTTPS_PROXY", "a"), ("https_proxy", "b"), ("ALL_PROXY", "c")], far, "a"),
            (&[("HTTPS_PROXY", " "), ("https_proxy", "b")], far, "b"),
            (&[("HTTP_PROXY", "h"), ("all_proxy", "c")], far, "c"),
            (&[("HTTP_PROXY", "h")], far, "-"),
            (&[("HTTP_PROXY", "h")], "http://fed.example:80", "h"),
            (&[("HTTPS_PROXY", "a")], "http://fed.example:80", "-"),
            (&[("HTTPS_PROXY", "a"), ("no_proxy", "example")], far, "-"),
            (&[("HTTPS_PROXY", "a"), ("NO_PROXY", "b"), ("no_proxy", "example")], far, "a"),
        ];
        for (variables, target, expected) in cases {
            assert_eq!(proxy_host(&rules(variables), target), expected, "{variables:?} {target}");
        }
    }

    #[test]
    fn no_proxy_is_parsed_as_in_go() {
        let cases = [
            ("*", "https://any.example:443", true),
            (".svc,.cluster.local,10.0.0.0/8", "https://10.96.0.1:443", true),
            (".svc,.cluster.local,10.0.0.0/8", "https://11.0.0.1:443", false),
            (".svc,.cluster.local,10.0.0.0/8", "https://kubernetes.default.svc:443", true),
            ("10.0.0.0/8", "https://::ffff:10.0.0.1:443", true),
            ("0.0.0.0/0", "https://192.0.2.1:443", true),
            ("0.0.0.0/0", "https://2001:db8::1:443", false),
            ("::/0", "https://2001:db8::1:443", true),
            ("2001:db8::/32", "https://2001:db9::1:443", false),
            ("192.0.2.1", "https://192.0.2.1:443", true),
            ("192.0.2.1:7443", "https://192.0.2.1:443", false),
            ("[2001:db8::1]:443", "https://2001:db8::1:443", true),
            ("example.org", "https://example.org:443", true),
            ("Example.org.", "https://a.EXAMPLE.org.:443", true),
            ("example.org", "https://badexample.org:443", false),
            (".example.org", "https://example.org:443", false),
            ("*.example.org", "https://a.example.org:443", true),
            ("example.org:7443", "https://a.example.org:443", false),
            ("example.org:443", "https://a.example.org:443", true),
            ("other.example  example.org", "https://example.org:443", true),
            (", ,/,10.0.0.0/99,:443,.,example.org:x", "https://example.org:443", false),
        ];
        for (no, target, direct) in cases {
            let rules = rules(&[("HTTPS_PROXY", "http://p:3128"), ("NO_PROXY", no)]);
            assert_eq!(proxy_host(&rules, target), if direct { "-" } else { "p" }, "{no} {target}");
        }
    }

    #[test]
    fn loopback_target_bypasses_a_remote_proxy() {
        let here = [("HTTPS_PROXY", "127.0.0.1:3128")];
        let near = rules(&here);
        let far = rules(&[("HTTPS_PROXY", "proxy.example:3128")]);
        for target in ["https://127.0.5.3:7443", "https://localhost:7443", "https://::1:7443"] {
            assert_eq!(proxy_host(&near, target), "127.0.0.1");
            assert_eq!(proxy_host(&far, target), "-");
            assert_eq!(proxy_host(&of_kubectl(&here), target), "-");
            assert_eq!(proxy_host(&ProxyRules::always(ForwardProxy::parse("x", "p").unwrap()), target), "p");
        }
        assert_eq!(proxy_host(&of_kubectl(&here), "https://192.0.2.1:7443"), "127.0.0.1");
    }

    #[test]
    fn kubectl_rules_ignore_all_proxy() {
        for name in ["ALL_PROXY", "all_proxy"] {
            let all = [(name, "socks5://desk.example")];
            assert_eq!(proxy_host(&rules(&all), "https://fed.example:7443"), "desk.example");
            assert_eq!(proxy_host(&of_kubectl(&all), "https://fed.example:6443"), "-");
            let both = [("https_proxy", "http://p:3128"), all[0]];
            assert_eq!(proxy_host(&of_kubectl(&both), "https://fed.example:6443"), "p");
        }
    }

    #[test]
    fn invalid_proxy_url_fails_only_affected_targets() {
        let broken = rules(&[("https_proxy", "http://"), ("NO_PROXY", "near.example")]);
        assert_eq!(proxy_host(&broken, "https://near.example:1"), "-");
        assert_eq!(proxy_host(&broken, "http://fed.example:1"), "-");
        let expected = "https_proxy is not the address of a proxy: write http://HOST:PORT";
        assert_eq!(proxy_host(&broken, "https://fed.example:1"), expected);
    }
}
