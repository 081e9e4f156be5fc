//! HPACK's Huffman code. It is canonical, so the length of each symbol's code defines it (RFC 7541, appendix B).

use std::sync::LazyLock;

const CODE_LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28,
    28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6,
    6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7,
    8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7,
    15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24,
    23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23,
    23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26,
    26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20,
    21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27,
    27, 27, 26,
];

/// The codes of one length, aligned to the left of 32 bits.
struct CodeRange {
    length: u32,
    first: u64,
    end: u64,
    symbols: Vec<u8>,
}

/// The ranges, shortest codes first.
static RANGES: LazyLock<Vec<CodeRange>> = LazyLock::new(|| {
    let mut end = 0;
    let range = |length: u8| {
        let symbols: Vec<u8> =
            (0..=u8::MAX).filter(|symbol| CODE_LENGTHS[usize::from(*symbol)] == length).collect();
        let first = end;
        end += (symbols.len() as u64) << (32 - length);
        (first < end).then_some(CodeRange { length: length.into(), first, end, symbols })
    };
    (5..=30).filter_map(range).collect()
});

/// For each byte, the symbol whose code it begins with and the length of that code. The length is 0 if the code is longer.
static SHORT_CODES: LazyLock<[(u8, u8); 256]> = LazyLock::new(|| {
    std::array::from_fn(|byte| {
        find((byte as u64) << 24).filter(|(_, length)| *length <= 8).unwrap_or_default()
    })
});

/// The symbol whose code these 32 bits begin with, and the length of that code.
fn find(code: u64) -> Option<(u8, u8)> {
    let range = RANGES.iter().find(|range| code < range.end)?;
    Some((range.symbols[((code - range.first) >> (32 - range.length)) as usize], range.length as u8))
}

/// Decodes a string; `None` if it has the end symbol, or an invalid padding.
pub(crate) fn decode(encoded: &[u8]) -> Option<Vec<u8>> {
    let (mut decoded, mut bytes) = (Vec::with_capacity(encoded.len() * 8 / 5), encoded.iter());
    // The unread bits, aligned to the left, and their number.
    let (mut bits, mut count, short_codes) = (0_u64, 0, &*SHORT_CODES);
    loop {
        while count <= 56
            && let Some(byte) = bytes.next()
        {
            (bits, count) = (bits | u64::from(*byte) << (56 - count), count + 8);
        }
        if count < 8 && bits.leading_ones() == count {
            return Some(decoded);
        }
        let (symbol, length) = match short_codes[(bits >> 56) as usize] {
            (_, 0) => find(bits >> 32)?,
            short => short,
        };
        decoded.push(symbol);
        (bits, count) = (bits << length, count.checked_sub(length.into())?);
    }
}
