//! Parses `--ingress-namespaces`.

use sealane_agent_ingress::inputs::IngressNamespaces;
use sealane_core::name::Namespace;
use std::str::FromStr;

/// Parses names that are separated by commas, or `*`.
///
/// # Errors
/// Fails if a name is invalid.
pub fn parse_ingress_namespaces(text: &str) -> Result<IngressNamespaces, <Namespace as FromStr>::Err> {
    if text == "*" {
        return Ok(IngressNamespaces::All);
    }
    text.split(',').map(|name| name.trim().parse()).collect::<Result<_, _>>().map(IngressNamespaces::Listed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lone_asterisk_selects_all_namespaces() {
        let listed = IngressNamespaces::Listed(["a", "b"].map(|name| name.parse().unwrap()).into());
        let parsed = ["*", "b, a", "", "a,", "a,*"].map(|text| parse_ingress_namespaces(text).ok());
        assert_eq!(parsed, [Some(IngressNamespaces::All), Some(listed), None, None, None]);
    }
}
