//! Selects the proxy for a connection from the environment variables that curl, kubectl and Go programs use.

use super::forward_proxy::{Proxy, ProxyError};
use super::{Target, without_brackets};
use sealane_core::net::cidr::Cidr;
use std::net::IpAddr;

/// The proxy environment variables. An upper-case name takes precedence over its lower-case form.
pub const VARIABLES: [&str; 8] = [
    "HTTPS_PROXY",
    "https_proxy",
    "HTTP_PROXY",
    "http_proxy",
    "ALL_PROXY",
    "all_proxy",
    "NO_PROXY",
    "no_proxy",
];

/// An invalid proxy URL is reported only for connections that would use it.
type Named = Result<Proxy, ProxyError>;

/// The parsed proxy settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rules {
    /// The proxy for TLS targets.
    https: Option<Named>,
    /// The proxy for plaintext targets.
    http: Option<Named>,
    except: Vec<Exception>,
    loopback: Loopback,
}

/// Whether loopback targets go through the proxy. A remote proxy would connect to its own loopback interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loopback {
    /// Only if the proxy itself has a loopback address.
    Beside,
    Never,
    Always,
}

/// One entry of `NO_PROXY`, parsed as Go programs do.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Exception {
    /// `*`: matches every host.
    All,
    /// A CIDR range, such as `10.0.0.0/8`.
    Network(Cidr),
    /// An IP address with an optional port, such as `10.0.0.1` or `[::1]:443`.
    Address(IpAddr, Option<u16>),
    /// `example.org` also matches its subdomains. `.example.org` and `*.example.org` match only subdomains.
    Domain { name: String, itself: bool, port: Option<u16> },
}

impl Rules {
    /// Reads the rules from environment variables. An empty variable counts as unset.
    pub(super) fn of(variable: impl Fn(&str) -> Option<String>) -> Self {
        let first = |names: &[&str]| {
            names.iter().find_map(|name| {
                let text = variable(name).filter(|text| !text.trim().is_empty())?;
                Some(((*name).to_owned(), text))
            })
        };
        let proxy = |names: &[&str]| first(names).map(|(name, text)| Proxy::parse(&name, &text));
        let [https, https_small, http, http_small, all, all_small, no, no_small] = VARIABLES;
        let (https, http) =
            (proxy(&[https, https_small, all, all_small]), proxy(&[http, http_small, all, all_small]));
        let except = first(&[no, no_small]).map(|(_, text)| exceptions(&text)).unwrap_or_default();
        Rules { https, http, except, loopback: Loopback::Beside }
    }

    /// Reads the rules as kubectl does: ignores `ALL_PROXY`, and never proxies loopback targets.
    pub(super) fn of_kubectl(variable: impl Fn(&str) -> Option<String>) -> Self {
        let known = |name: &str| variable(name).filter(|_| !name.eq_ignore_ascii_case("ALL_PROXY"));
        Rules { loopback: Loopback::Never, ..Rules::of(known) }
    }

    /// Whether no proxy is configured.
    pub(super) fn is_empty(&self) -> bool {
        self.https.is_none() && self.http.is_none()
    }

    /// Rules that use one forward proxy for all connections.
    pub(super) fn always(proxy: Proxy) -> Self {
        let named = Some(Ok(proxy));
        Rules { https: named.clone(), http: named, except: Vec::new(), loopback: Loopback::Always }
    }

    pub(super) fn proxy(&self, target: &Target) -> Result<Option<&Proxy>, ProxyError> {
        let named = if target.tls { &self.https } else { &self.http };
        let Some(named) = named else { return Ok(None) };
        let host = target.host.trim_end_matches('.').to_ascii_lowercase();
        if self.except.iter().any(|e| e.holds(&host, target.port)) {
            return Ok(None);
        }
        let here = is_loopback(&host);
        match (named, self.loopback) {
            (_, Loopback::Never) if here => Ok(None),
            (Ok(proxy), Loopback::Beside) if here && !is_loopback(proxy.host()) => Ok(None),
            (Ok(proxy), _) => Ok(Some(proxy)),
            (Err(_), Loopback::Beside) if here => Ok(None),
            (Err(error), _) => Err(error.clone()),
        }
    }
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}

/// Parses entries separated by commas or whitespace. Skips invalid entries, as other tools do.
fn exceptions(text: &str) -> Vec<Exception> {
    text.split(|c: char| c == ',' || c.is_whitespace()).filter_map(Exception::parse).collect()
}

impl Exception {
    fn parse(text: &str) -> Option<Self> {
        let text = text.to_ascii_lowercase();
        if text == "*" {
            return Some(Exception::All);
        }
        if text.contains('/') {
            return text.parse().ok().map(Exception::Network);
        }
        if let Ok(address) = text.parse() {
            return Some(Exception::Address(address, None));
        }
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) => (host, Some(port.parse().ok()?)),
            None => (text.as_str(), None),
        };
        if let Ok(address) = without_brackets(host).parse() {
            return Some(Exception::Address(address, port));
        }
        let below = host.strip_prefix('*').unwrap_or(host).strip_prefix('.');
        let name = below.unwrap_or(host).trim_end_matches('.');
        (!name.is_empty()).then(|| Exception::Domain { name: name.to_owned(), itself: below.is_none(), port })
    }

    fn holds(&self, host: &str, to: u16) -> bool {
        let address = || host.parse::<IpAddr>().ok().map(|a| a.to_canonical());
        match self {
            Exception::All => true,
            Exception::Network(network) => address().is_some_and(|a| network.contains(a)),
            Exception::Address(one, port) => {
                address() == Some(one.to_canonical()) && port.is_none_or(|port| port == to)
            }
            Exception::Domain { name, itself, port } => {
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

    fn rules(variables: &[(&str, &str)]) -> Rules {
        Rules::of(|name| value(variables, name))
    }

    fn of_kubectl(variables: &[(&str, &str)]) -> Rules {
        Rules::of_kubectl(|name| value(variables, name))
    }

    /// The host of the proxy, or `-` for none.
    fn way(rules: &Rules, target: &str) -> String {
        let (scheme, place) = target.split_once("://").unwrap();
        let (host, port) = place.rsplit_once(':').unwrap();
        let target = Target { host: host.to_owned(), port: port.parse().unwrap(), tls: scheme == "https" };
        match rules.proxy(&target) {
            Ok(proxy) => proxy.map_or("-", Proxy::host).to_owned(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn the_first_variable_that_says_something_counts() {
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
            assert_eq!(way(&rules(variables), target), expected, "{variables:?} {target}");
        }
    }

    #[test]
    fn exceptions_are_read_as_go_programs_do() {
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
            assert_eq!(way(&rules, target), if direct { "-" } else { "p" }, "{no} {target}");
        }
    }

    #[test]
    fn a_loopback_address_is_another_machine_s_to_a_proxy_elsewhere() {
        let here = [("HTTPS_PROXY", "127.0.0.1:3128")];
        let near = rules(&here);
        let far = rules(&[("HTTPS_PROXY", "proxy.example:3128")]);
        for target in ["https://127.0.5.3:7443", "https://localhost:7443", "https://::1:7443"] {
            assert_eq!(way(&near, target), "127.0.0.1");
            assert_eq!(way(&far, target), "-");
            assert_eq!(way(&of_kubectl(&here), target), "-");
            assert_eq!(way(&Rules::always(Proxy::parse("x", "p").unwrap()), target), "p");
        }
        assert_eq!(way(&of_kubectl(&here), "https://192.0.2.1:7443"), "127.0.0.1");
    }

    #[test]
    fn an_api_server_is_reached_without_the_proxy_that_kubectl_does_not_know() {
        for name in ["ALL_PROXY", "all_proxy"] {
            let all = [(name, "socks5://desk.example")];
            assert_eq!(way(&rules(&all), "https://fed.example:7443"), "desk.example");
            assert_eq!(way(&of_kubectl(&all), "https://fed.example:6443"), "-");
            let both = [("https_proxy", "http://p:3128"), all[0]];
            assert_eq!(way(&of_kubectl(&both), "https://fed.example:6443"), "p");
        }
    }

    #[test]
    fn an_unusable_address_is_told_to_whom_it_concerns() {
        let broken = rules(&[("https_proxy", "http://"), ("NO_PROXY", "near.example")]);
        assert_eq!(way(&broken, "https://near.example:1"), "-");
        assert_eq!(way(&broken, "http://fed.example:1"), "-");
        let said = "https_proxy is not the address of a proxy: write http://HOST:PORT";
        assert_eq!(way(&broken, "https://fed.example:1"), said);
    }
}
