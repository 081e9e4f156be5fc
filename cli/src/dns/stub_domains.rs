//! Edits `stubDomains` of kube-dns. The value is a JSON object without comments, so an annotation records which entry
//! Sealane wrote.

use super::delegation::{TextEdit, ZONE};
use serde_json::{Map, Value, json};
use std::net::IpAddr;

/// Why the `stubDomains` value cannot be parsed.
pub(super) type StubDomainsError = serde_json::Error;

/// The `stubDomains` entry for `clusterset.local`, which is also recorded in the annotation.
pub(super) fn servers(address: IpAddr) -> String {
    json!([address]).to_string()
}

/// Returns the `stubDomains` value with `servers` set for `clusterset.local`. `mark` is the entry that Sealane wrote before.
pub(super) fn apply(value: &str, mark: Option<&str>, servers: &str) -> Result<TextEdit, StubDomainsError> {
    let mut domains = domains(value)?;
    match domains.get(ZONE).map(Value::to_string) {
        Some(existing) if Some(existing.as_str()) != mark => return Ok(TextEdit::Unmanaged),
        Some(existing) if existing == servers => return Ok(TextEdit::Text(value.to_owned())),
        _ => {}
    }
    domains.insert(ZONE.to_owned(), serde_json::from_str(servers)?);
    Ok(TextEdit::Text(Value::Object(domains).to_string()))
}

/// Returns the `stubDomains` value without Sealane's entry; empty if no domain is left.
pub(super) fn undo(value: &str, mark: &str) -> Result<TextEdit, StubDomainsError> {
    let mut domains = domains(value)?;
    match domains.get(ZONE).map(Value::to_string) {
        Some(existing) if existing != mark => return Ok(TextEdit::Unmanaged),
        None => return Ok(TextEdit::Text(value.to_owned())),
        Some(_) => {}
    }
    domains.remove(ZONE);
    let left = if domains.is_empty() { String::new() } else { Value::Object(domains).to_string() };
    Ok(TextEdit::Text(left))
}

/// Whether kube-dns's `stubDomains` has an entry for `clusterset.local`, from Sealane or anyone else.
pub(super) fn serves(value: &str) -> bool {
    domains(value).is_ok_and(|domains| domains.contains_key(ZONE))
}

fn domains(value: &str) -> Result<Map<String, Value>, StubDomainsError> {
    if value.trim().is_empty() { Ok(Map::new()) } else { serde_json::from_str(value) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEALANE_SERVERS: &str = r#"["10.0.0.53"]"#;

    fn text(text: &str) -> TextEdit {
        TextEdit::Text(text.to_owned())
    }

    #[test]
    fn our_domain_is_added_and_removed_beside_others() {
        let theirs = r#"{"acme.test":["1.2.3.4"]}"#;
        let both = r#"{"acme.test":["1.2.3.4"],"clusterset.local":["10.0.0.53"]}"#;
        assert_eq!(servers("10.0.0.53".parse().unwrap()), SEALANE_SERVERS);
        assert_eq!(apply(theirs, None, SEALANE_SERVERS).unwrap(), text(both));
        assert_eq!(apply(both, Some(SEALANE_SERVERS), SEALANE_SERVERS).unwrap(), text(both));
        assert_eq!(undo(both, SEALANE_SERVERS).unwrap(), text(theirs));
        let alone = r#"{"clusterset.local":["10.0.0.53"]}"#;
        assert_eq!(apply(" \n", None, SEALANE_SERVERS).unwrap(), text(alone));
        assert_eq!(undo(alone, SEALANE_SERVERS).unwrap(), text(""));
        // The agents' DNS Service was recreated with another address, so Sealane's stub domain entry is updated.
        assert_eq!(
            apply(alone, Some(SEALANE_SERVERS), r#"["10.0.0.54"]"#).unwrap(),
            text(&alone.replace("53", "54"))
        );
    }

    #[test]
    fn a_domain_that_others_wrote_or_changed_stays() {
        let value = r#"{"clusterset.local": ["10.0.0.1"]}"#;
        assert_eq!(apply(value, None, SEALANE_SERVERS).unwrap(), TextEdit::Unmanaged);
        assert_eq!(apply(value, Some(SEALANE_SERVERS), SEALANE_SERVERS).unwrap(), TextEdit::Unmanaged);
        assert_eq!(undo(value, SEALANE_SERVERS).unwrap(), TextEdit::Unmanaged);
        assert_eq!(undo("{}", SEALANE_SERVERS).unwrap(), text("{}"));
        assert!(apply("{acme", None, SEALANE_SERVERS).is_err());
    }
}
