//! HPACK's representations of fields (RFC 7541, sections 5 and 6). Reading them needs no table.

use super::huffman;
use std::borrow::Cow;

/// A string that may still be Huffman-coded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StringLiteral<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) is_huffman: bool,
}

impl<'a> StringLiteral<'a> {
    pub(crate) fn plain(bytes: &'a [u8]) -> Self {
        StringLiteral { bytes, is_huffman: false }
    }

    #[inline(always)]
    fn read(bytes: &mut &'a [u8]) -> Option<Self> {
        let is_huffman = bytes.first()? & 0x80 != 0;
        let length = integer(bytes, 7)?;
        Some(StringLiteral { bytes: bytes.split_off(..length)?, is_huffman })
    }

    pub(super) fn write(self, block: &mut Vec<u8>) {
        write_integer(self.bytes.len(), u8::from(self.is_huffman) << 7, 7, block);
        block.extend_from_slice(self.bytes);
    }

    #[inline]
    pub(crate) fn decode(self) -> Option<Cow<'a, [u8]>> {
        if self.is_huffman { huffman::decode(self.bytes).map(Cow::Owned) } else { Some(self.bytes.into()) }
    }
}

#[derive(Clone, Copy)]
pub(crate) enum NameReference<'a> {
    Index(usize),
    Literal(StringLiteral<'a>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Indexing {
    Incremental,
    Without,
    Never,
}

pub(crate) enum Representation<'a> {
    Indexed(usize),
    Literal { name: NameReference<'a>, value: StringLiteral<'a>, indexing: Indexing },
    SizeUpdate(usize),
}

impl<'a> Representation<'a> {
    /// Takes the next representation from a block; `None` if it is incomplete.
    #[inline(always)]
    pub(crate) fn read(block: &mut &'a [u8]) -> Option<Self> {
        let (indexing, bits) = match block.first()? {
            0x80.. => return integer(block, 7).map(Representation::Indexed),
            0x40.. => (Indexing::Incremental, 6),
            0x20.. => return integer(block, 5).map(Representation::SizeUpdate),
            0x10.. => (Indexing::Never, 4),
            _ => (Indexing::Without, 4),
        };
        let name = match integer(block, bits)? {
            0 => NameReference::Literal(StringLiteral::read(block)?),
            index => NameReference::Index(index),
        };
        Some(Representation::Literal { name, value: StringLiteral::read(block)?, indexing })
    }
}

/// Reads an integer whose first byte has `bits` bits of it.
#[inline(always)]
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

/// Writes an integer whose first byte has `bits` bits of it, below the bits of `prefix`.
pub(super) fn write_integer(value: usize, prefix: u8, bits: u32, block: &mut Vec<u8>) {
    let mask = (1 << bits) - 1;
    block.push(prefix | value.min(mask) as u8);
    let Some(mut rest) = value.checked_sub(mask) else { return };
    while rest >= 0x80 {
        block.push(0x80 | rest as u8);
        rest >>= 7;
    }
    block.push(rest as u8);
}
