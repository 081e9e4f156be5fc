//! Decodes the few headers that the observer needs from HPACK blocks (RFC 7541).
//!
//! A general decoder would decode and copy every header. This one keeps only the size of the others, and skips a value that
//! does not enter the dynamic table. So it is fast, and keeps no cookie or credential.

use super::huffman;
use sealane_route::matches::RouteRequest;
use std::borrow::Cow;
use std::collections::VecDeque;

const DEFAULT_TABLE_BYTES: usize = 4096;
/// The largest dynamic table that is followed.
const MAX_TABLE_BYTES: usize = 64 * 1024;
const ENTRY_OVERHEAD_BYTES: usize = 32;
/// Longer values of [`HeaderFields`] are cut.
const MAX_VALUE_BYTES: usize = 1024;

/// The length of each name in the static table.
const STATIC_NAME_LENGTHS: [u8; 61] = [
    10, 7, 7, 5, 5, 7, 7, 7, 7, 7, 7, 7, 7, 7, 14, 15, 15, 13, 6, 27, 3, 5, 13, 13, 19, 16, 16, 14, 16, 13,
    12, 6, 4, 4, 6, 7, 4, 4, 8, 17, 13, 8, 19, 13, 4, 8, 12, 18, 19, 5, 7, 7, 11, 6, 10, 25, 17, 10, 4, 3,
    16,
];
/// The values of the static table's first entries. Later entries have no name that is kept.
const STATIC_VALUES: [&str; 14] =
    ["", "GET", "POST", "/", "/index.html", "", "", "200", "204", "206", "304", "400", "404", "500"];

#[derive(Debug, Clone, Copy)]
enum FieldName {
    Method,
    Path,
    Status,
    GrpcStatus,
    ProxyStatus,
    Traceparent,
}

impl FieldName {
    fn parse(name: &[u8]) -> Option<Self> {
        Some(match name {
            b":method" => FieldName::Method,
            b":path" => FieldName::Path,
            b":status" => FieldName::Status,
            b"grpc-status" => FieldName::GrpcStatus,
            b"proxy-status" => FieldName::ProxyStatus,
            b"traceparent" => FieldName::Traceparent,
            _ => return None,
        })
    }

    fn of_static(index: usize) -> Option<Self> {
        match index {
            2 | 3 => Some(FieldName::Method),
            4 | 5 => Some(FieldName::Path),
            8..=14 => Some(FieldName::Status),
            _ => None,
        }
    }
}

/// The kept headers of one block. Absent ones are empty.
#[derive(Debug, Default)]
pub(super) struct HeaderFields {
    method: Vec<u8>,
    path: Vec<u8>,
    pub(super) status: Vec<u8>,
    pub(super) grpc_status: Vec<u8>,
    pub(super) proxy_status: Vec<u8>,
    traceparent: Vec<u8>,
}

impl HeaderFields {
    /// The fields in the order of [`FieldName`].
    fn all(&mut self) -> [&mut Vec<u8>; 6] {
        let HeaderFields { method, path, status, grpc_status, proxy_status, traceparent } = self;
        [method, path, status, grpc_status, proxy_status, traceparent]
    }

    fn set(&mut self, name: Option<FieldName>, value: &[u8]) {
        if let Some(name) = name {
            value[..value.len().min(MAX_VALUE_BYTES)].clone_into(self.all()[name as usize]);
        }
    }
}

impl RouteRequest for HeaderFields {
    fn method(&self) -> &[u8] {
        &self.method
    }

    fn target(&self) -> &[u8] {
        &self.path
    }

    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        (name == "traceparent" && !self.traceparent.is_empty()).then(|| self.traceparent.as_slice().into())
    }
}

struct TableEntry {
    name: Option<FieldName>,
    name_length: usize,
    /// Empty if the name is not kept.
    value: Box<[u8]>,
    size: usize,
}

/// The decoder of one direction.
pub(super) struct HpackDecoder {
    /// The dynamic table, newest first.
    table: VecDeque<TableEntry>,
    size: usize,
    max_size: usize,
    fields: HeaderFields,
}

impl Default for HpackDecoder {
    fn default() -> Self {
        HpackDecoder {
            table: VecDeque::new(),
            size: 0,
            max_size: DEFAULT_TABLE_BYTES,
            fields: HeaderFields::default(),
        }
    }
}

/// Reads an integer whose first byte has `bits` bits of it.
fn integer(bytes: &mut &[u8], bits: u32) -> Option<usize> {
    let mask = (1 << bits) - 1;
    let mut value = usize::from(*bytes.split_off_first()?) & mask;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = bytes.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Reads a string. Unless `is_needed`, it may stay encoded.
fn string<'a>(bytes: &mut &'a [u8], is_needed: bool) -> Option<Cow<'a, [u8]>> {
    let is_huffman = bytes.first()? & 0x80 != 0;
    let length = integer(bytes, 7)?;
    let text = bytes.split_off(..length)?;
    if is_huffman && is_needed { huffman::decode(text).map(Cow::Owned) } else { Some(text.into()) }
}

/// The name, the name's length and the kept value at an index of either table.
fn entry(table: &VecDeque<TableEntry>, index: usize) -> Option<(Option<FieldName>, usize, &[u8])> {
    let at = index.checked_sub(1)?;
    if let Some(length) = STATIC_NAME_LENGTHS.get(at) {
        let value = STATIC_VALUES.get(at).copied().unwrap_or_default();
        return Some((FieldName::of_static(index), usize::from(*length), value.as_bytes()));
    }
    table.get(at - STATIC_NAME_LENGTHS.len()).map(|entry| (entry.name, entry.name_length, &*entry.value))
}

impl HpackDecoder {
    /// Decodes a whole block; `None` if it is invalid.
    pub(super) fn decode(&mut self, mut block: &[u8]) -> Option<&HeaderFields> {
        self.fields.all().into_iter().for_each(Vec::clear);
        while let Some(first) = block.first() {
            match first {
                0x80.. => {
                    let (name, _, value) = entry(&self.table, integer(&mut block, 7)?)?;
                    self.fields.set(name, value);
                }
                0x40.. => self.literal(&mut block, true)?,
                0x20.. => self.max_size = integer(&mut block, 5).filter(|size| *size <= MAX_TABLE_BYTES)?,
                _ => self.literal(&mut block, false)?,
            }
            while self.size > self.max_size {
                self.size -= self.table.pop_back()?.size;
            }
        }
        Some(&self.fields)
    }

    fn literal(&mut self, block: &mut &[u8], is_indexed: bool) -> Option<()> {
        let (name, name_length) = match integer(block, if is_indexed { 6 } else { 4 })? {
            0 => string(block, true).map(|name| (FieldName::parse(&name), name.len()))?,
            index => entry(&self.table, index).map(|(name, length, _)| (name, length))?,
        };
        let value = string(block, is_indexed || name.is_some())?;
        self.fields.set(name, &value);
        if is_indexed {
            let size = name_length + value.len() + ENTRY_OVERHEAD_BYTES;
            let value = if name.is_some() { value.into() } else { Box::default() };
            self.table.push_front(TableEntry { name, name_length, value, size });
            self.size += size;
        }
        Some(())
    }
}
