//! Edits `stubDomains` of kube-dns. It is a JSON object without comments, so an annotation records our entry.

use super::delegation::{Next, ZONE};
use serde_json::{Map, Value, json};
use std::net::IpAddr;

/// Why the value cannot be parsed.
pub(super) type Malformed = serde_json::Error;

/// The entry for the zone, which is also recorded in the annotation.
pub(super) fn servers(address: IpAddr) -> String {
    json!([address]).to_string()
}

/// Returns the value with our servers in it. `mark` is the entry that we wrote before.
pub(super) fn apply(value: &str, mark: Option<&str>, servers: &str) -> Result<Next, Malformed> {
    let mut domains = domains(value)?;
    match domains.get(ZONE).map(Value::to_string) {
        Some(there) if Some(there.as_str()) != mark => return Ok(Next::Theirs),
        Some(there) if there == servers => return Ok(Next::Text(value.to_owned())),
        _ => {}
    }
    domains.insert(ZONE.to_owned(), serde_json::from_str(servers)?);
    Ok(Next::Text(Value::Object(domains).to_string()))
}

/// Returns the value without our servers; empty if no domain is left.
pub(super) fn undo(value: &str, mark: &str) -> Result<Next, Malformed> {
    let mut domains = domains(value)?;
    match domains.get(ZONE).map(Value::to_string) {
        Some(there) if there != mark => return Ok(Next::Theirs),
        None => return Ok(Next::Text(value.to_owned())),
        Some(_) => {}
    }
    domains.remove(ZONE);
    let left = if domains.is_empty() { String::new() } else { Value::Object(domains).to_string() };
    Ok(Next::Text(left))
}

/// Whether `stubDomains` has an entry for the zone, from Sealane or anyone else.
pub(super) fn serves(value: &str) -> bool {
    domains(value).is_ok_and(|domains| domains.contains_key(ZONE))
}

fn domains(value: &str) -> Result<Map<String, Value>, Malformed> {
    if value.trim().is_empty() { Ok(Map::new()) } else { serde_json::from_str(value) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: &str = r#"["10.0.0.53"]"#;

    fn text(text: &str) -> Next {
        Next::Text(text.to_owned())
    }

    #[test]
    fn our_domain_comes_and_goes_beside_those_of_others() {
        let theirs = r#"{"acme.test":["1.2.3.4"]}"#;
        let both = r#"{"acme.test":["1.2.3.4"],"clusterset.local":["10.0.0.53"]}"#;
        assert_eq!(servers("10.0.0.53".parse().unwrap()), OURS);
        assert_eq!(apply(theirs, None, OURS).unwrap(), text(both));
        assert_eq!(apply(both, Some(OURS), OURS).unwrap(), text(both));
        assert_eq!(undo(both, OURS).unwrap(), text(theirs));
        let alone = r#"{"clusterset.local":["10.0.0.53"]}"#;
        assert_eq!(apply(" \n", None, OURS).unwrap(), text(alone));
        assert_eq!(undo(alone, OURS).unwrap(), text(""));
        // The Service was recreated with another address.
        assert_eq!(apply(alone, Some(OURS), r#"["10.0.0.54"]"#).unwrap(), text(&alone.replace("53", "54")));
    }

    #[test]
    fn a_domain_that_others_wrote_or_changed_stays() {
        let value = r#"{"clusterset.local": ["10.0.0.1"]}"#;
        assert_eq!(apply(value, None, OURS).unwrap(), Next::Theirs);
        assert_eq!(apply(value, Some(OURS), OURS).unwrap(), Next::Theirs);
        assert_eq!(undo(value, OURS).unwrap(), Next::Theirs);
        assert_eq!(undo("{}", OURS).unwrap(), text("{}"));
        assert!(apply("{acme", None, OURS).is_err());
    }
}
