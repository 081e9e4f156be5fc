//! The names that a DNS answer gives to its addresses.
//!
//! Invariant: the target of a CNAME gets the addresses only if the CNAME is an ExternalName Service. The cluster's DNS resolves
//! such a target itself, whereas the owner of any other zone can name any target with any address.

use super::destination::HostName;

/// A name that has the addresses of an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnsweredName {
    /// The name, as a client may write it.
    pub name: HostName,
    /// The `externalName`, if `name` is an ExternalName Service.
    pub external_name: Option<HostName>,
    /// The CNAME targets. Each has the addresses only if a lookup of its own says so.
    pub cnames: Vec<HostName>,
}

/// The names of the answer to `question`, which led through `cnames`. The name that reports should use comes last.
#[must_use]
pub fn answered_names(question: &HostName, cnames: &[HostName], search: &[String]) -> Vec<AnsweredName> {
    let is_service = |name: &HostName| is_service_name(name.as_str(), search);
    let external_name = cnames.iter().find(|name| !is_service(name)).filter(|_| is_service(question));
    let without_domain = |domain: &String| question.as_str().strip_suffix(domain.as_str())?.strip_suffix('.');
    let short_names = search.iter().filter_map(without_domain).filter_map(HostName::parse);
    let asked = short_names.chain([question.clone()]).map(|name| AnsweredName {
        name,
        external_name: external_name.cloned(),
        cnames: Vec::new(),
    });
    let target = external_name.map(|name| AnsweredName {
        name: name.clone(),
        external_name: None,
        cnames: Vec::new(),
    });
    let mut names: Vec<_> = asked.chain(target).collect();
    if let Some(last) = names.last_mut() {
        last.cnames = cnames.to_vec();
    }
    names
}

/// Whether a name is that of a Service, as it is or in one of the search domains.
#[must_use]
pub fn may_be_service(name: &HostName, search: &[String]) -> bool {
    is_service_name(name.as_str(), search)
        || search.iter().any(|domain| is_service_name(&format!("{name}.{domain}"), search))
}

/// Whether a name is `SERVICE.NAMESPACE.svc.DOMAIN`. The kubelet puts `svc.DOMAIN` among a pod's search domains.
fn is_service_name(name: &str, search: &[String]) -> bool {
    let zone = name.splitn(3, '.').nth(2);
    zone.is_some_and(|zone| zone.starts_with("svc.") && search.iter().any(|domain| domain == zone))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search() -> Vec<String> {
        ["shop.svc.cluster.local", "svc.cluster.local", "corp"].map(str::to_owned).into()
    }

    fn names(chain: &[&str]) -> Vec<String> {
        let chain = Vec::from_iter(chain.iter().map(|name| HostName::parse(name).unwrap()));
        let describe = |it: AnsweredName| match it.external_name {
            Some(target) => format!("{} is {target}", it.name),
            None => it.name.to_string(),
        };
        answered_names(&chain[0], &chain[1..], &search()).into_iter().map(describe).collect()
    }

    #[test]
    fn only_a_service_gives_its_addresses_to_its_cname_target() {
        assert_eq!(names(&["db.corp", "bank.example"]), ["db", "db.corp"]);
        assert_eq!(names(&["pay.shop.svc.other.test", "bank.example"]), ["pay.shop.svc.other.test"]);
        assert_eq!(
            names(&["pay.shop.svc.cluster.local", "v2.shop.svc.cluster.local", "pay.example", "cdn.example"]),
            [
                "pay is pay.example",
                "pay.shop is pay.example",
                "pay.shop.svc.cluster.local is pay.example",
                "pay.example"
            ]
        );
    }

    #[test]
    fn a_name_may_be_a_service_only_in_the_cluster_domain() {
        let may_be = |name| may_be_service(&HostName::parse(name).unwrap(), &search());
        assert!(["pay", "pay.shop", "pay.shop.svc.cluster.local"].into_iter().all(may_be));
        assert!(!may_be("api.pay.example") && !may_be_service(&HostName::parse("pay").unwrap(), &[]));
    }
}
