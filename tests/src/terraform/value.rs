//! Terraform's value encoding: MessagePack, with an extension type for unknown values.
//!
//! Invariant: parts that are not inspected are preserved byte for byte.

use anyhow::{Context, Result, bail};
use std::collections::BTreeMap;

/// The MessagePack encoding of null.
pub(super) const NULL: &[u8] = &[0xc0];
/// A value that is known only after apply.
pub(super) const UNKNOWN: &[u8] = &[0xd4, 0, 0];
/// The MessagePack encodings of 0, `false` and an empty map.
pub(super) const ZERO: &[u8] = &[0];
pub(super) const FALSE: &[u8] = &[0xc2];
pub(super) const NO_ENTRIES: &[u8] = &[0x80];

/// One member of a Terraform object or map: its name and its MessagePack-encoded value.
pub(super) type ObjectMember<'a> = (String, &'a [u8]);

/// Decodes the members of an object or map. `None` for any other value, such as null.
pub(super) fn members(value: &[u8]) -> Result<Option<Vec<ObjectMember<'_>>>> {
    let mut reader = MsgpackReader(value);
    let count = match reader.byte()? {
        few @ 0x80..=0x8f => usize::from(few & 0x0f),
        0xde => reader.number(2)?,
        0xdf => reader.number(4)?,
        _ => return Ok(None),
    };
    (0..count).map(|_| Ok((reader.text()?, reader.value()?))).collect::<Result<_>>().map(Some)
}

/// Decodes the elements of a list or set. `None` for any other value.
pub(super) fn elements(value: &[u8]) -> Result<Option<Vec<&[u8]>>> {
    let mut reader = MsgpackReader(value);
    let count = match reader.byte()? {
        few @ 0x90..=0x9f => usize::from(few & 0x0f),
        0xdc => reader.number(2)?,
        0xdd => reader.number(4)?,
        _ => return Ok(None),
    };
    (0..count).map(|_| reader.value()).collect::<Result<_>>().map(Some)
}

/// One step of a path into a nested Terraform value: a key or a list index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PathStep {
    /// A member of an object or a map.
    Key(&'static str),
    /// An element of a list.
    Index(u8),
}

/// The string at a path. `None` if the value is null, unknown or absent.
pub(super) fn text_at(value: &[u8], path: &[PathStep]) -> Result<Option<String>> {
    let Some((step, rest)) = path.split_first() else {
        let is_text = matches!(value.first(), Some(0xa0..=0xbf | 0xd9..=0xdb));
        return is_text.then(|| MsgpackReader(value).text()).transpose();
    };
    let inner = match *step {
        PathStep::Key(key) => {
            members(value)?.into_iter().flatten().find(|(name, _)| name == key).map(|it| it.1)
        }
        PathStep::Index(index) => elements(value)?.into_iter().flatten().nth(index.into()),
    };
    inner.map_or(Ok(None), |inner| text_at(inner, rest))
}

/// Returns a copy of `value` with a new value at a path. Adds a missing key, even to a null map.
pub(super) fn set(value: &[u8], path: &[PathStep], new: &[u8]) -> Result<Vec<u8>> {
    match path.split_first() {
        None => Ok(new.to_vec()),
        Some((PathStep::Key(key), rest)) => {
            let all = members(value)?.into_iter().flatten().map(|(name, member)| (name, member.to_vec()));
            let mut all: BTreeMap<_, _> = all.collect();
            let member = all.entry((*key).to_owned()).or_insert_with(|| NULL.to_vec());
            *member = set(member, rest, new)?;
            Ok(object(&all.into_iter().collect::<Vec<_>>()))
        }
        Some((PathStep::Index(index), rest)) => {
            let mut all: Vec<_> = elements(value)?.into_iter().flatten().map(<[u8]>::to_vec).collect();
            let element = all.get_mut(usize::from(*index)).context("the list is too short")?;
            *element = set(element, rest, new)?;
            Ok(list(&all))
        }
    }
}

/// Encodes a Terraform object with these members as MessagePack.
pub(super) fn object(members: &[(String, Vec<u8>)]) -> Vec<u8> {
    let mut encoded = head(0xdf, members.len());
    for (name, value) in members {
        encoded.extend(text(name));
        encoded.extend(value);
    }
    encoded
}

/// Encodes a list with these elements.
pub(super) fn list(elements: &[Vec<u8>]) -> Vec<u8> {
    head(0xdd, elements.len()).into_iter().chain(elements.iter().flatten().copied()).collect()
}

/// Encodes a string.
pub(super) fn text(text: &str) -> Vec<u8> {
    head(0xdb, text.len()).into_iter().chain(text.bytes()).collect()
}

fn head(kind: u8, count: usize) -> Vec<u8> {
    let count = u32::try_from(count).expect("a value is much shorter than 4 GiB: gRPC bounds it");
    [kind].into_iter().chain(count.to_be_bytes()).collect()
}

/// A cursor over the unread bytes of a value.
struct MsgpackReader<'a>(&'a [u8]);

impl<'a> MsgpackReader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8]> {
        let (bytes, left) = self.0.split_at_checked(count).context("a value ends in its middle")?;
        self.0 = left;
        Ok(bytes)
    }

    fn byte(&mut self) -> Result<u8> {
        Ok(self.take(1)?[0])
    }

    fn number(&mut self, bytes: usize) -> Result<usize> {
        Ok(self.take(bytes)?.iter().fold(0, |number, byte| (number << 8) | usize::from(*byte)))
    }

    /// Reads one complete MessagePack value, and returns its bytes.
    fn value(&mut self) -> Result<&'a [u8]> {
        let before = self.0;
        self.skip()?;
        Ok(&before[..before.len() - self.0.len()])
    }

    fn text(&mut self) -> Result<String> {
        let length = match self.byte()? {
            short @ 0xa0..=0xbf => usize::from(short & 0x1f),
            0xd9 => self.number(1)?,
            0xda => self.number(2)?,
            0xdb => self.number(4)?,
            _ => bail!("a member's name is no text"),
        };
        String::from_utf8(self.take(length)?.to_vec()).context("a member's name is no UTF-8")
    }

    fn skip(&mut self) -> Result<()> {
        // From the MessagePack type byte, work out how many payload bytes and nested values follow.
        let (bytes, values) = match self.byte()? {
            0x00..=0x7f | 0xe0..=0xff | 0xc0 | 0xc2 | 0xc3 => (0, 0),
            few @ 0x80..=0x8f => (0, 2 * usize::from(few & 0x0f)),
            few @ 0x90..=0x9f => (0, usize::from(few & 0x0f)),
            short @ 0xa0..=0xbf => (usize::from(short & 0x1f), 0),
            0xc4 | 0xd9 => (self.number(1)?, 0),
            0xc5 | 0xda => (self.number(2)?, 0),
            0xc6 | 0xdb => (self.number(4)?, 0),
            0xc7 => (self.number(1)? + 1, 0),
            0xc8 => (self.number(2)? + 1, 0),
            0xc9 => (self.number(4)? + 1, 0),
            0xcc | 0xd0 => (1, 0),
            0xcd | 0xd1 => (2, 0),
            0xca | 0xce | 0xd2 => (4, 0),
            0xcb | 0xcf | 0xd3 => (8, 0),
            extension @ 0xd4..=0xd8 => ((1 << (extension - 0xd4)) + 1, 0),
            0xdc => (0, self.number(2)?),
            0xdd => (0, self.number(4)?),
            0xde => (0, 2 * self.number(2)?),
            0xdf => (0, 2 * self.number(4)?),
            0xc1 => bail!("a value begins with a byte that means nothing"),
        };
        self.take(bytes)?;
        (0..values).try_for_each(|_| self.skip())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip() {
        let inner =
            list(&[text("a"), UNKNOWN.to_vec(), vec![0xcd, 1, 0], vec![0xcb, 0, 0, 0, 0, 0, 0, 0, 0]]);
        let value = object(&[("list".to_owned(), inner.clone()), ("null".to_owned(), NULL.to_vec())]);
        let read = members(&value).unwrap().unwrap();
        assert_eq!(read, [("list".to_owned(), inner.as_slice()), ("null".to_owned(), NULL)]);
        let read = elements(&inner).unwrap().unwrap();
        assert_eq!(read, [&text("a")[..], UNKNOWN, &[0xcd, 1, 0], &[0xcb, 0, 0, 0, 0, 0, 0, 0, 0]]);
        // Also decode the compact MessagePack form of a map, which other encoders use.
        assert_eq!(members(&[0x81, 0xa1, b'x', 0xc3]).unwrap(), Some(vec![("x".to_owned(), &[0xc3][..])]));
        assert_eq!((members(NULL).unwrap(), elements(UNKNOWN).unwrap()), (None, None));
    }

    #[test]
    fn truncated_value_is_an_error() {
        let value = object(&[("name".to_owned(), text("sealane"))]);
        for length in 0..value.len() {
            assert!(members(&value[..length]).is_err(), "{length}");
        }
    }
}
