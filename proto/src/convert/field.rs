//! Validation of single fields: names, numbers, addresses, hashes and lists.

use super::{InvalidMessage, Wire};
use crate::types::v1::Namespaces;
use sealane_core::name::NameError;
use sealane_core::state::Hash;
use sealane_core::state::NamespaceGrant;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::str::FromStr;

/// Parses a name, an id or a similar text field.
///
/// # Errors
/// Fails if the text is invalid for its type.
pub fn name<T: FromStr<Err = NameError>>(text: &str, field: &str) -> Result<T, InvalidMessage> {
    text.parse().map_err(|e: NameError| InvalidMessage::new(field, e.to_string()))
}

/// Parses an optional name.
///
/// # Errors
/// Fails if the name is present and invalid.
pub fn optional_name<T: FromStr<Err = NameError>>(
    text: Option<&str>,
    field: &str,
) -> Result<Option<T>, InvalidMessage> {
    text.map(|t| name(t, field)).transpose()
}

/// Validates a TCP or UDP port number, which must not be 0.
///
/// # Errors
/// Fails if the port is 0 or above 65535.
pub fn port(number: u32, field: &str) -> Result<u16, InvalidMessage> {
    match u16::try_from(number) {
        Ok(port) if port != 0 => Ok(port),
        _ => Err(InvalidMessage::new(field, format!("must be 1 to 65535, not {number}"))),
    }
}

/// Validates an optional port number.
///
/// # Errors
/// Fails if the port is present and is 0 or above 65535.
pub fn optional_port(number: Option<u32>, field: &str) -> Result<Option<u16>, InvalidMessage> {
    number.map(|n| port(n, field)).transpose()
}

/// Decodes an IP address from 4 or 16 bytes.
///
/// # Errors
/// Fails for any other length.
pub fn address(bytes: &[u8], field: &str) -> Result<IpAddr, InvalidMessage> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Ok(IpAddr::from(v4));
    }
    <[u8; 16]>::try_from(bytes)
        .map(IpAddr::from)
        .map_err(|_| InvalidMessage::new(field, format!("must be 4 or 16 bytes, not {}", bytes.len())))
}

/// Encodes an IP address as 4 or 16 bytes.
#[must_use]
pub fn address_bytes(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => v4.octets().to_vec(),
        IpAddr::V6(v6) => v6.octets().to_vec(),
    }
}

/// Decodes a SHA-256 hash.
///
/// # Errors
/// Fails unless the hash has 32 bytes.
pub fn hash(bytes: &[u8], field: &str) -> Result<Hash, InvalidMessage> {
    sized(bytes, field)
}

/// Decodes a 16-byte ID.
///
/// # Errors
/// Fails unless the id has 16 bytes.
pub fn id(bytes: &[u8], field: &str) -> Result<[u8; 16], InvalidMessage> {
    sized(bytes, field)
}

fn sized<const N: usize>(bytes: &[u8], field: &str) -> Result<[u8; N], InvalidMessage> {
    bytes
        .try_into()
        .map_err(|_| InvalidMessage::new(field, format!("must be {N} bytes, not {}", bytes.len())))
}

/// Converts a required message field.
///
/// # Errors
/// Fails if the field is missing or invalid.
pub fn required<T: Wire>(message: Option<T::Message>, field: &str) -> Result<T, InvalidMessage> {
    inner(message.ok_or_else(|| InvalidMessage::missing(field))?, field)
}

/// Converts an optional nested message to its domain type.
///
/// # Errors
/// Fails if the field is present and invalid.
pub fn optional<T: Wire>(message: Option<T::Message>, field: &str) -> Result<Option<T>, InvalidMessage> {
    message.map(|m| inner(m, field)).transpose()
}

/// Converts a nested message to its domain type. Errors get `field` as a path prefix.
///
/// # Errors
/// Fails if the message is invalid. The error's path starts with `field`.
pub fn inner<T: Wire>(message: T::Message, field: &str) -> Result<T, InvalidMessage> {
    T::from_wire(message).map_err(|e| e.within(field))
}

/// Converts a list of messages to domain values, in order.
///
/// # Errors
/// Fails if an element is invalid. The error's path includes its index.
pub fn list<T: Wire>(messages: Vec<T::Message>, field: &str) -> Result<Vec<T>, InvalidMessage> {
    list_with(messages, field, T::from_wire)
}

/// Converts each element of a list. An error's path includes the element's index.
pub(super) fn list_with<M, T>(
    messages: impl IntoIterator<Item = M>,
    field: &str,
    mut convert: impl FnMut(M) -> Result<T, InvalidMessage>,
) -> Result<Vec<T>, InvalidMessage> {
    let messages = messages.into_iter();
    let mut values = Vec::with_capacity(messages.size_hint().0);
    for (i, message) in messages.enumerate() {
        values.push(convert(message).map_err(|e| e.within(&format!("{field}[{i}]")))?);
    }
    Ok(values)
}

/// Converts domain values to a list of protobuf messages.
pub fn to_list<'a, T: Wire + 'a>(values: impl IntoIterator<Item = &'a T>) -> Vec<T::Message> {
    values.into_iter().map(Wire::to_wire).collect()
}

/// Converts a list of messages to a set of domain values.
///
/// # Errors
/// Fails if an element is invalid or duplicated.
pub fn set<T: Wire + Ord>(messages: Vec<T::Message>, field: &str) -> Result<BTreeSet<T>, InvalidMessage> {
    unique(list(messages, field)?, field)
}

/// Parses a list of strings into a set of names.
///
/// # Errors
/// Fails if a name is invalid or duplicated.
pub fn names<T: FromStr<Err = NameError> + Ord>(
    texts: &[String],
    field: &str,
) -> Result<BTreeSet<T>, InvalidMessage> {
    unique(list_with(texts, field, |text| name(text, ""))?, field)
}

/// Converts names to strings.
pub fn texts<'a, T: ToString + 'a>(names: impl IntoIterator<Item = &'a T>) -> Vec<String> {
    names.into_iter().map(ToString::to_string).collect()
}

fn unique<T: Ord>(values: Vec<T>, field: &str) -> Result<BTreeSet<T>, InvalidMessage> {
    let count = values.len();
    let set: BTreeSet<T> = values.into_iter().collect();
    if set.len() == count { Ok(set) } else { Err(InvalidMessage::new(field, "has a duplicate entry")) }
}

/// Collects converted pairs into a map, rejecting duplicate keys.
pub(crate) fn map<K: Ord, V>(
    pairs: impl Iterator<Item = Result<(K, V), InvalidMessage>>,
    field: &str,
) -> Result<BTreeMap<K, V>, InvalidMessage> {
    let mut map = BTreeMap::new();
    for (i, pair) in pairs.enumerate() {
        let (key, value) = pair.map_err(|e| e.within(&format!("{field}[{i}]")))?;
        if map.insert(key, value).is_some() {
            return Err(InvalidMessage::new(&format!("{field}[{i}]"), "has a duplicate entry"));
        }
    }
    Ok(map)
}

/// Checks that a list has at most `max` elements.
pub(crate) fn check_max_len<T>(values: &[T], max: usize, field: &str) -> Result<(), InvalidMessage> {
    if values.len() <= max {
        return Ok(());
    }
    Err(InvalidMessage::new(field, format!("has {} entries, more than {max}", values.len())))
}

/// Encodes an identity grant for a view or a proxy. The default is left out.
#[must_use]
pub fn to_identity_patterns(grant: &NamespaceGrant) -> Option<Namespaces> {
    (!grant.is_all()).then(|| Namespaces { names: grant.namespaces.clone() })
}

/// Decodes what [`to_identity_patterns`] encodes.
#[must_use]
pub fn identity_patterns(patterns: Option<Namespaces>) -> NamespaceGrant {
    patterns.map_or_else(NamespaceGrant::all, |patterns| NamespaceGrant { namespaces: patterns.names })
}
