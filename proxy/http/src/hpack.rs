//! Decodes HPACK blocks (RFC 7541).
//!
//! A general decoder would decode and copy every header. This one decodes a value only if it enters the dynamic table, or if
//! the caller asks for it. Every request passes through here, and the forced inlining halves that cost.

pub(crate) mod huffman;
pub(crate) mod wire;

use std::borrow::Cow;
use std::collections::VecDeque;
use wire::{Indexing, NameReference, Representation, StringLiteral};

const DEFAULT_TABLE_BYTES: usize = 4096;
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 32;

/// The length of each name in the static table.
const STATIC_NAME_LENGTHS: [u8; 61] = [
    10, 7, 7, 5, 5, 7, 7, 7, 7, 7, 7, 7, 7, 7, 14, 15, 15, 13, 6, 27, 3, 5, 13, 13, 19, 16, 16, 14, 16, 13,
    12, 6, 4, 4, 6, 7, 4, 4, 8, 17, 13, 8, 19, 13, 4, 8, 12, 18, 19, 5, 7, 7, 11, 6, 10, 25, 17, 10, 4, 3,
    16,
];
/// The values of the static table's first entries. Those of the others are empty.
const STATIC_VALUES: [&str; 16] = [
    "",
    "GET",
    "POST",
    "/",
    "/index.html",
    "http",
    "https",
    "200",
    "204",
    "206",
    "304",
    "400",
    "404",
    "500",
    "",
    "gzip, deflate",
];

/// The names that the decoder's users look for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FieldKind {
    Authority,
    Method,
    Path,
    Scheme,
    Protocol,
    Status,
    Host,
    ContentLength,
    /// A header about an HTTP/1 connection, which has no meaning in HTTP/2.
    ConnectionSpecific,
    TransferEncoding,
    GrpcStatus,
    ProxyStatus,
    Traceparent,
    Other,
}

impl FieldKind {
    fn parse(name: &[u8]) -> Self {
        match name {
            b":authority" => FieldKind::Authority,
            b":method" => FieldKind::Method,
            b":path" => FieldKind::Path,
            b":scheme" => FieldKind::Scheme,
            b":protocol" => FieldKind::Protocol,
            b":status" => FieldKind::Status,
            b"host" => FieldKind::Host,
            b"content-length" => FieldKind::ContentLength,
            b"connection" | b"keep-alive" | b"proxy-connection" | b"upgrade" => FieldKind::ConnectionSpecific,
            b"transfer-encoding" => FieldKind::TransferEncoding,
            b"grpc-status" => FieldKind::GrpcStatus,
            b"proxy-status" => FieldKind::ProxyStatus,
            b"traceparent" => FieldKind::Traceparent,
            _ => FieldKind::Other,
        }
    }

    pub(crate) fn of_static(index: usize) -> Self {
        match index {
            1 => FieldKind::Authority,
            2 | 3 => FieldKind::Method,
            4 | 5 => FieldKind::Path,
            6 | 7 => FieldKind::Scheme,
            8..=14 => FieldKind::Status,
            28 => FieldKind::ContentLength,
            38 => FieldKind::Host,
            57 => FieldKind::TransferEncoding,
            _ => FieldKind::Other,
        }
    }
}

/// The name of a field.
#[derive(Clone, Copy)]
pub(crate) struct FieldName<'a> {
    pub(crate) kind: FieldKind,
    pub(crate) length: usize,
    /// The index in the static table, or 0 if `text` has the name.
    static_index: u8,
    text: &'a [u8],
}

impl<'a> FieldName<'a> {
    pub(crate) fn new(text: &'a [u8]) -> Self {
        FieldName { kind: FieldKind::parse(text), length: text.len(), static_index: 0, text }
    }

    /// Appends a field with this name to a block, without using the dynamic table.
    pub(crate) fn encode(self, value: StringLiteral<'_>, block: &mut Vec<u8>) {
        wire::write_integer(self.static_index.into(), 0, 4, block);
        if self.static_index == 0 {
            StringLiteral::plain(self.text).write(block);
        }
        value.write(block);
    }
}

struct TableEntry {
    kind: FieldKind,
    static_index: u8,
    name_length: usize,
    name: Box<[u8]>,
    value: Vec<u8>,
    size: usize,
}

/// How a block has changed the dynamic table.
#[derive(Default)]
struct TableChanges {
    size_before: usize,
    max_size_before: usize,
    inserted: usize,
    /// The evicted entries of earlier blocks, oldest first.
    evicted: Vec<TableEntry>,
}

/// The decoder of one direction.
#[derive(Default)]
pub(crate) struct HpackDecoder {
    /// The dynamic table, newest first.
    table: VecDeque<TableEntry>,
    size: usize,
    max_size: usize,
    /// The largest `max_size` that the encoder may choose.
    size_limit: usize,
    keeps_other_fields: bool,
    last_block: TableChanges,
}

impl HpackDecoder {
    /// A decoder whose table keeps only the size of a field of the kind [`FieldKind::Other`].
    pub(crate) fn for_known_fields(size_limit: usize) -> Self {
        HpackDecoder { max_size: DEFAULT_TABLE_BYTES, size_limit, ..Self::default() }
    }

    /// A decoder for a peer of the proxy itself, which announces the default table size.
    pub(crate) fn for_all_fields() -> Self {
        HpackDecoder { keeps_other_fields: true, ..Self::for_known_fields(DEFAULT_TABLE_BYTES) }
    }

    /// Takes back the last block's changes to the table, so that the block can be decoded again.
    pub(crate) fn undo_block(&mut self) {
        let changes = &mut self.last_block;
        self.table.drain(..std::mem::take(&mut changes.inserted).min(self.table.len()));
        self.table.extend(changes.evicted.drain(..).rev());
        (self.size, self.max_size) = (changes.size_before, changes.max_size_before);
    }

    /// Calls `visit` for each field of a whole block; `None` if the block is invalid, or `visit` returns `None`.
    pub(crate) fn decode(
        &mut self,
        mut block: &[u8],
        mut visit: impl FnMut(FieldName<'_>, StringLiteral<'_>) -> Option<()>,
    ) -> Option<()> {
        let changes = &mut self.last_block;
        (changes.size_before, changes.max_size_before, changes.inserted) = (self.size, self.max_size, 0);
        changes.evicted.clear();
        while !block.is_empty() {
            match Representation::read(&mut block)? {
                Representation::Indexed(index) => {
                    let (name, value) = self.entry(index)?;
                    visit(name, StringLiteral::plain(value))?;
                    continue;
                }
                Representation::SizeUpdate(size) if size > self.size_limit => return None,
                Representation::SizeUpdate(size) => self.max_size = size,
                Representation::Literal { name, value, indexing } => {
                    let text;
                    let name = match name {
                        NameReference::Index(index) => self.entry(index)?.0,
                        NameReference::Literal(literal) => {
                            text = literal.decode()?;
                            FieldName::new(&text)
                        }
                    };
                    if indexing == Indexing::Incremental {
                        let value = value.decode()?;
                        visit(name, StringLiteral::plain(&value))?;
                        self.insert(self.new_entry(name, value));
                    } else {
                        visit(name, value)?;
                    }
                }
            }
            while self.size > self.max_size {
                let oldest = self.table.pop_back()?;
                self.size -= oldest.size;
                if self.table.len() >= self.last_block.inserted {
                    self.last_block.evicted.push(oldest);
                }
            }
        }
        Some(())
    }

    /// The name and the value at an index of either table.
    #[inline(always)]
    fn entry(&self, index: usize) -> Option<(FieldName<'_>, &[u8])> {
        let at = index.checked_sub(1)?;
        if let Some(length) = STATIC_NAME_LENGTHS.get(at) {
            let (kind, length) = (FieldKind::of_static(index), usize::from(*length));
            let value = STATIC_VALUES.get(at).copied().unwrap_or_default();
            return Some((
                FieldName { kind, length, static_index: index as u8, text: b"" },
                value.as_bytes(),
            ));
        }
        let entry = self.table.get(at - STATIC_NAME_LENGTHS.len())?;
        let TableEntry { kind, static_index, name_length: length, .. } = *entry;
        Some((FieldName { kind, length, static_index, text: &entry.name }, &entry.value))
    }

    fn new_entry(&self, name: FieldName<'_>, value: Cow<'_, [u8]>) -> TableEntry {
        let FieldName { kind, length: name_length, static_index, text } = name;
        let size = name_length + value.len() + ENTRY_OVERHEAD_BYTES;
        let is_kept = self.keeps_other_fields || kind != FieldKind::Other;
        let (name, value) = if is_kept { (text.into(), value.into_owned()) } else { Default::default() };
        TableEntry { kind, static_index, name_length, name, value, size }
    }

    fn insert(&mut self, entry: TableEntry) {
        self.size += entry.size;
        self.last_block.inserted += 1;
        self.table.push_front(entry);
    }
}
