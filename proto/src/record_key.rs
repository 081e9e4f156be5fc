//! Order-preserving byte encoding of record keys, for the state store.
//!
//! A key is one tag byte (in variant order), followed by its fields. Numbers are big-endian. A namespace and a name each end
//! in a zero byte, which sorts below every character allowed in a name.

use crate::InvalidMessage;
use sealane_core::identity::{ClusterId, ServerId};
use sealane_core::name::ServiceKey;
use sealane_core::state::{AdminKey, RecordKey, UserId, UserRole};

const TAG_META: u8 = 1;
const TAG_SERVER: u8 = 2;
const TAG_TOKEN: u8 = 3;
const TAG_CLUSTER: u8 = 4;
const TAG_SHARD: u8 = 5;
const TAG_ADMIN_RESULT: u8 = 6;
const TAG_ADMISSION: u8 = 7;
const TAG_ADMIN: u8 = 8;
const TAG_READER: u8 = 9;
const TAG_OPERATOR: u8 = 10;
const TAG_OWNERSHIP: u8 = 11;

/// Encodes a key.
#[must_use]
pub fn encode(key: &RecordKey) -> Vec<u8> {
    let tagged = |tag: u8, rest: &[u8]| [&[tag], rest].concat();
    match key {
        RecordKey::Meta => vec![TAG_META],
        RecordKey::Server(id) => tagged(TAG_SERVER, &id.0.to_be_bytes()),
        RecordKey::Token(hash) => tagged(TAG_TOKEN, hash),
        RecordKey::Cluster(id) => tagged(TAG_CLUSTER, &id.0.to_be_bytes()),
        RecordKey::Shard(service, cluster) => with_service(TAG_SHARD, service, &cluster.0.to_be_bytes()),
        RecordKey::Ownership(service) => with_service(TAG_OWNERSHIP, service, &[]),
        RecordKey::AdminResult(at) => tagged(TAG_ADMIN_RESULT, &at.0.to_be_bytes()),
        RecordKey::Admission(name) => tagged(TAG_ADMISSION, name.as_str().as_bytes()),
        RecordKey::User(UserId { role, name }) => {
            let tag = match role {
                UserRole::Admin => TAG_ADMIN,
                UserRole::Reader => TAG_READER,
                UserRole::Operator => TAG_OPERATOR,
            };
            tagged(tag, name.as_str().as_bytes())
        }
    }
}

fn with_service(tag: u8, service: &ServiceKey, rest: &[u8]) -> Vec<u8> {
    [&[tag], service.namespace.as_str().as_bytes(), &[0], service.name.as_str().as_bytes(), &[0], rest]
        .concat()
}

/// Decodes a key.
///
/// # Errors
/// Fails if the bytes are not a valid key.
pub fn decode(bytes: &[u8]) -> Result<RecordKey, InvalidMessage> {
    let refusal = || InvalidMessage::new("key", "is not a known record key");
    let (tag, rest) = bytes.split_first().ok_or_else(refusal)?;
    let number = || rest.try_into().map(u64::from_be_bytes).map_err(|_| refusal());
    Ok(match *tag {
        TAG_META if rest.is_empty() => RecordKey::Meta,
        TAG_SERVER => RecordKey::Server(ServerId(number()?)),
        TAG_TOKEN => RecordKey::Token(rest.try_into().map_err(|_| refusal())?),
        TAG_CLUSTER => RecordKey::Cluster(ClusterId(number()?)),
        TAG_SHARD => shard(rest).ok_or_else(refusal)?,
        TAG_OWNERSHIP => {
            RecordKey::Ownership(service(rest).filter(|(_, rest)| rest.is_empty()).ok_or_else(refusal)?.0)
        }
        TAG_ADMIN_RESULT => RecordKey::AdminResult(AdminKey(number()?)),
        TAG_ADMISSION => {
            let name = std::str::from_utf8(rest).ok().and_then(|text| text.parse().ok());
            RecordKey::Admission(name.ok_or_else(refusal)?)
        }
        TAG_ADMIN => user(UserRole::Admin, rest).ok_or_else(refusal)?,
        TAG_READER => user(UserRole::Reader, rest).ok_or_else(refusal)?,
        TAG_OPERATOR => user(UserRole::Operator, rest).ok_or_else(refusal)?,
        _ => return Err(refusal()),
    })
}

fn user(role: UserRole, rest: &[u8]) -> Option<RecordKey> {
    Some(RecordKey::User(UserId { role, name: std::str::from_utf8(rest).ok()?.parse().ok()? }))
}

fn shard(rest: &[u8]) -> Option<RecordKey> {
    let (service, cluster) = service(rest)?;
    Some(RecordKey::Shard(service, ClusterId(u64::from_be_bytes(cluster.try_into().ok()?))))
}

/// A service, and the bytes after it.
fn service(bytes: &[u8]) -> Option<(ServiceKey, &[u8])> {
    let mut parts = bytes.splitn(3, |b| *b == 0);
    let mut text = || std::str::from_utf8(parts.next()?).ok();
    let service = ServiceKey { namespace: text()?.parse().ok()?, name: text()?.parse().ok()? };
    Some((service, parts.next()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::strategies;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn encoding_preserves_key_order(a in strategies::record_key(), b in strategies::record_key()) {
            prop_assert_eq!(encode(&a).cmp(&encode(&b)), a.cmp(&b));
        }

        #[test]
        fn key_round_trips(key in strategies::record_key()) {
            prop_assert_eq!(decode(&encode(&key)), Ok(key));
        }

        #[test]
        fn only_canonical_bytes_decode(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            if let Ok(key) = decode(&bytes) {
                prop_assert_eq!(encode(&key), bytes);
            }
        }
    }

    #[test]
    fn prefixes_of_names_sort_as_the_names_do() {
        let key =
            |text: &str, cluster| RecordKey::Shard(ServiceKey::parse(text).unwrap(), ClusterId(cluster));
        let mut keys =
            [key("shop/a-b", 1), key("shop/a", 256), key("shop/a", 2), key("shop-x/a", 1), key("shop/ab", 1)];
        let mut bytes: Vec<_> = keys.iter().map(encode).collect();
        keys.sort();
        bytes.sort();
        assert_eq!(keys.iter().map(encode).collect::<Vec<_>>(), bytes);
    }
}
