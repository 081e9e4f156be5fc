use super::invariants::{check, read, write};
use super::*;
use proptest::prelude::*;

proptest! {
    #[test]
    fn records_round_trip_and_corruption_is_detected(
        lengths in prop::collection::vec((0usize..20, prop_oneof![20 => 0usize..200, 1 => Just(CHUNK_BYTES)]), 0..8),
        at: prop::sample::Index,
        bit in 0..8u8,
    ) {
        let records: Vec<KeyValueRecord> =
            lengths.iter().map(|(key, value)| (vec![b'k'; *key], vec![b'v'; *value])).collect();
        let mut written = write(&records);
        prop_assert_eq!(read(&written), Some(records));
        let at = at.index(written.len());
        written[at] ^= 1 << bit;
        prop_assert_eq!(read(&written), None);
    }

    #[test]
    fn arbitrary_bytes_are_handled_safely(
        pieces in prop::collection::vec((0u32..9, 0u32..9, prop::collection::vec(any::<u8>(), 0..18)), 0..9),
    ) {
        let mut bytes = Vec::new();
        for (key, value, piece) in pieces {
            bytes.extend(key.to_le_bytes());
            bytes.extend(value.to_le_bytes());
            bytes.extend(piece);
        }
        check(&bytes);
    }
}
