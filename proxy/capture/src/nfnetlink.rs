//! Encodes nftables netlink messages as a batch, which the kernel applies atomically.
//!
//! Header fields use host byte order, and nftables values use network byte order.

use std::collections::BTreeMap;

/// These constants are from `linux/netlink.h` and `linux/netfilter/nfnetlink.h`.
const REQUEST: u16 = 0x1;
const ACKNOWLEDGE: u16 = 0x4;
const ERROR: u16 = 0x2;
const BEGIN: u16 = 0x10;
const END: u16 = 0x11;
const NFTABLES: u8 = 10;
const NESTED: u16 = 0x8000;
/// The length of the netlink header, without the netfilter header.
const HEADER: usize = 16;

/// A sequence of netlink attributes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Attributes(pub(super) Vec<u8>);

impl Attributes {
    /// Appends an attribute with raw bytes.
    pub(super) fn bytes(mut self, kind: u16, value: &[u8]) -> Self {
        let length = u16::try_from(4 + value.len()).expect("capture rules are much shorter than 64 KiB");
        self.0.extend(length.to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(value);
        pad(&mut self.0);
        self
    }

    /// Appends a 32-bit attribute.
    pub(super) fn number(self, kind: u16, value: u32) -> Self {
        self.bytes(kind, &value.to_be_bytes())
    }

    /// Appends a string attribute.
    pub(super) fn text(self, kind: u16, value: &str) -> Self {
        self.bytes(kind, &[value.as_bytes(), &[0]].concat())
    }

    /// Appends a nested attribute.
    pub(super) fn nested(self, kind: u16, value: &Attributes) -> Self {
        self.bytes(kind | NESTED, &value.0)
    }
}

/// Pads to the four-byte alignment of netlink.
fn pad(bytes: &mut Vec<u8>) {
    bytes.resize(bytes.len().next_multiple_of(4), 0);
}

/// A message that creates or deletes one nftables object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Message {
    /// A description for error messages.
    pub(super) name: &'static str,
    /// The nftables message type.
    pub(super) kind: u8,
    /// The netlink flags.
    pub(super) flags: u16,
    /// The address family.
    pub(super) family: u8,
    /// The message's attributes.
    pub(super) attributes: Attributes,
}

/// An encoded batch of messages.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Batch {
    /// The encoded bytes.
    pub(super) bytes: Vec<u8>,
    /// The sequence number of the last message that is acknowledged.
    pub(super) last: u32,
    /// The description of each message, by sequence number.
    pub(super) names: BTreeMap<u32, &'static str>,
}

/// Encodes messages as a batch, and requests an acknowledgement for each.
pub(super) fn batch(messages: &[Message]) -> Batch {
    let mut batch = Batch { bytes: Vec::new(), last: 0, names: BTreeMap::new() };
    let bounds = u16::from(NFTABLES).to_be_bytes();
    put(&mut batch.bytes, (BEGIN, REQUEST, 0), (0, bounds), &[]);
    for message in messages {
        batch.last += 1;
        batch.names.insert(batch.last, message.name);
        let kind = u16::from_be_bytes([NFTABLES, message.kind]);
        let header = (kind, REQUEST | ACKNOWLEDGE | message.flags, batch.last);
        put(&mut batch.bytes, header, (message.family, [0, 0]), &message.attributes.0);
    }
    put(&mut batch.bytes, (END, REQUEST, batch.last + 1), (0, bounds), &[]);
    batch
}

fn put(
    bytes: &mut Vec<u8>,
    (kind, flags, sequence): (u16, u16, u32),
    (family, resource): (u8, [u8; 2]),
    attributes: &[u8],
) {
    let length =
        u32::try_from(HEADER + 4 + attributes.len()).expect("capture rules are much shorter than 4 GiB");
    bytes.extend(length.to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(flags.to_ne_bytes());
    bytes.extend(sequence.to_ne_bytes());
    // The sender's port ID is left 0: the kernel knows the sender.
    bytes.extend([0; 4]);
    bytes.extend([family, 0]);
    bytes.extend(resource);
    bytes.extend(attributes);
}

/// The kernel's acknowledgement of one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Answer {
    /// The errno; 0 on success.
    pub(super) error: i32,
    /// The message's sequence number. That of the batch's begin message refers to the whole batch.
    pub(super) sequence: u32,
}

/// Parses acknowledgements, and skips other messages.
pub(super) fn answers(mut bytes: &[u8]) -> Vec<Answer> {
    let mut found = Vec::new();
    while let Some((header, rest)) = bytes.split_first_chunk::<HEADER>() {
        let [a, b, c, d, kind_a, kind_b, _, _, e, f, g, h, ..] = *header;
        let length = usize::try_from(u32::from_ne_bytes([a, b, c, d])).unwrap_or(usize::MAX);
        if let (ERROR, Some((error, _))) =
            (u16::from_ne_bytes([kind_a, kind_b]), rest.split_first_chunk::<4>())
        {
            let error = i32::from_ne_bytes(*error).saturating_neg();
            found.push(Answer { error, sequence: u32::from_ne_bytes([e, f, g, h]) });
        }
        bytes = bytes.get(length.max(HEADER).saturating_add(3) & !3..).unwrap_or_default();
    }
    found
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_written_as_the_kernel_reads_it() {
        let inside = Attributes::default().number(1, 3);
        let attributes = Attributes::default().text(1, "sealane").nested(4, &inside).bytes(2, &[0, 80]);
        let message = Message { name: "the table", kind: 3, flags: 0x400, family: 2, attributes };
        let batch = batch(&[message]);
        let begin = [20, 0, 0, 0, 0x10, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 10];
        let header = [52, 0, 0, 0, 3, 10, 5, 4, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0];
        let text = [12, 0, 1, 0, b's', b'e', b'a', b'l', b'a', b'n', b'e', 0];
        let nested = [12, 0, 4, 0x80, 8, 0, 1, 0, 0, 0, 0, 3];
        let short = [6, 0, 2, 0, 0, 80, 0, 0];
        let end = [20, 0, 0, 0, 0x11, 0, 1, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 10];
        let bytes = [&begin[..], &header, &text, &nested, &short, &end].concat();
        assert_eq!(batch, Batch { bytes, last: 1, names: BTreeMap::from([(1, "the table")]) });
    }

    #[test]
    fn answers_are_read_and_damaged_ones_end_the_reading() {
        let answer = |error: i32, sequence: u32| {
            let header = [&36_u32.to_ne_bytes()[..], &[2, 0, 0, 0], &sequence.to_ne_bytes(), &[0; 4]];
            [&header.concat()[..], &error.to_ne_bytes(), &[0; 16]].concat()
        };
        let bytes = [answer(0, 1), answer(-1, 2)].concat();
        let expected = [Answer { error: 0, sequence: 1 }, Answer { error: 1, sequence: 2 }];
        assert_eq!(answers(&bytes), expected);
        assert_eq!(answers(&bytes[..40]), expected[..1]);
        assert!(answers(&[0; 64]).is_empty());
    }
}
