//! The lists and numbers that both kinds of policy have.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::ops::Deref;

/// Limit on an AccessPolicy's rules and on the items of most lists, because every proxy stores them and scans them per connection.
pub const MAX_LIST_ITEMS: usize = 64;

/// Why a value is invalid.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum ValueError {
    #[error("{0} is not a port (1 to 65535)")]
    Port(i64),
    #[error(
        "must be a port number without quotes, or a range such as 11000-11999 with ports from 1 to 65535"
    )]
    PortRange,
    #[error("must have 1 to {0} bytes")]
    Length(usize),
    #[error("has {count} items; it must have 1 to {limit}, or be omitted")]
    ItemCount { count: usize, limit: usize },
    #[error("must be {0}")]
    Expected(&'static str),
    #[error(
        "{0:?} is not a SPIFFE ID such as spiffe://east.example/ns/shop/sa/web, in which * matches any sequence of characters"
    )]
    Identity(String),
}

/// A list of 1 to `MAX` items. It is empty if its field is omitted.
///
/// A written `[]` is an error: it looks as if it matched nothing, but would match everything.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct List<T, const MAX: usize = MAX_LIST_ITEMS>(Vec<T>);

impl<T, const MAX: usize> Default for List<T, MAX> {
    fn default() -> Self {
        List(Vec::new())
    }
}

impl<T, const MAX: usize> Deref for List<T, MAX> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<T, const MAX: usize> FromIterator<T> for List<T, MAX> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        List(items.into_iter().collect())
    }
}

impl<T, const MAX: usize> From<Vec<T>> for List<T, MAX> {
    fn from(items: Vec<T>) -> Self {
        List(items)
    }
}

impl<T: Serialize, const MAX: usize> Serialize for List<T, MAX> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.is_empty() { serializer.serialize_none() } else { self.0.serialize(serializer) }
    }
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for List<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let items = Vec::<T>::deserialize(deserializer)?;
        match items.len() {
            count if (1..=MAX).contains(&count) => Ok(List(items)),
            count => Err(D::Error::custom(ValueError::ItemCount { count, limit: MAX })),
        }
    }
}

/// A port number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "i64")]
pub struct Port(pub u16);

impl TryFrom<i64> for Port {
    type Error = ValueError;

    fn try_from(number: i64) -> Result<Self, ValueError> {
        u16::try_from(number).ok().filter(|port| *port != 0).map(Port).ok_or(ValueError::Port(number))
    }
}
