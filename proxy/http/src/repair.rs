//! Repairs header blocks that real clients and servers accept, and that the HTTP/2 library refuses (ADR 43).
//!
//! Blocks pass unchanged until the first one needs a repair. From then on the library's dynamic table would differ from the
//! peer's, so each block is encoded again without references to that table.

pub(crate) mod app_stream;
pub(crate) mod carrier;
#[cfg(any(test, fuzzing))]
pub(crate) mod check;
pub(crate) mod request;
mod response;
#[cfg(test)]
mod tests;

use crate::frame::rewriter::FrameEdit;
use crate::frame::{self, FrameHeader, HEADERS};
use crate::hpack::wire::StringLiteral;
use crate::hpack::{ENTRY_OVERHEAD_BYTES, FieldKind, FieldName, HpackDecoder};
use crate::limits::Limits;
use carrier::{Carrier, PLACEHOLDER_PATH};

/// A block that refers to the index 0. The library ends the connection when it reads it.
const INVALID_BLOCK: &[u8] = &[0x80];
/// A block that decodes to this many times the head limit ends the connection, as it does in the library.
const MAX_OVERSIZE_FACTOR: usize = 4;

/// What becomes of a field.
pub(crate) enum FieldRepair {
    Keep,
    Remove,
    Carry(Carrier),
}

/// Decides the repairs of one direction, block by block.
pub(crate) trait RepairRules: Default {
    /// A block begins with this HEADERS frame.
    fn begin(&mut self, header: FrameHeader);

    /// Takes the block's next field; `None` if its value cannot be decoded.
    fn inspect(&mut self, kind: FieldKind, value: StringLiteral<'_>) -> Option<()>;

    /// Whether the inspected block needs a repair, and can be repaired safely.
    fn needs_repair(&self) -> bool;

    /// For a block that needs a repair: what becomes of its fields of one kind.
    fn repair(&self, kind: FieldKind) -> FieldRepair;
}

/// Follows and repairs the header blocks that one peer sends.
pub(crate) struct BlockRepairer<R> {
    rules: R,
    hpack: HpackDecoder,
    max_block_bytes: usize,
    has_repaired: bool,
}

impl<R: RepairRules> BlockRepairer<R> {
    pub(crate) fn new(limits: &Limits) -> Self {
        BlockRepairer {
            rules: R::default(),
            hpack: HpackDecoder::for_all_fields(),
            max_block_bytes: limits.max_head_bytes.saturating_mul(MAX_OVERSIZE_FACTOR),
            has_repaired: false,
        }
    }

    /// Takes the peer's next frame, or all frames of its next header block.
    pub(crate) fn edit(&mut self, header: FrameHeader, frames: &[u8]) -> FrameEdit {
        if header.kind != HEADERS {
            return FrameEdit::Keep;
        }
        frame::header_block(header, frames)
            .and_then(|block| self.edit_block(header, &block))
            .unwrap_or_else(|| FrameEdit::Replace(frame::encode_header_block(header, INVALID_BLOCK)))
    }

    fn edit_block(&mut self, header: FrameHeader, block: &[u8]) -> Option<FrameEdit> {
        let mut room = self.max_block_bytes;
        self.rules.begin(header);
        self.hpack.decode(
            block,
            #[inline(always)]
            |name, value| {
                room = room.checked_sub(name.length + value.bytes.len() + ENTRY_OVERHEAD_BYTES)?;
                self.rules.inspect(name.kind, value)
            },
        )?;
        let needs_repair = self.rules.needs_repair();
        self.has_repaired |= needs_repair;
        if !self.has_repaired {
            return Some(FrameEdit::Keep);
        }
        // Carriers are ordinary headers, so they must follow all pseudo-headers.
        let (mut fields, mut carriers) = (Vec::with_capacity(self.max_block_bytes - room), Vec::new());
        self.hpack.undo_block();
        self.hpack.decode(block, |name, value| {
            match if needs_repair { self.rules.repair(name.kind) } else { FieldRepair::Keep } {
                FieldRepair::Keep => name.encode(value, &mut fields),
                FieldRepair::Remove => {}
                FieldRepair::Carry(carrier) => {
                    FieldName::new(carrier.name().as_ref()).encode(value, &mut carriers);
                    match carrier {
                        Carrier::Path => {
                            name.encode(StringLiteral::plain(PLACEHOLDER_PATH.as_bytes()), &mut fields)
                        }
                        Carrier::Scheme => name.encode(value, &mut fields),
                        Carrier::Authority | Carrier::ContentLength => {}
                    }
                }
            }
            Some(())
        })?;
        fields.append(&mut carriers);
        Some(FrameEdit::Replace(frame::encode_header_block(header, &fields)))
    }
}
