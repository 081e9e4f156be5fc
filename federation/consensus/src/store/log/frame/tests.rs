use super::invariants::{check, to_batch};
use super::*;
use proptest::prelude::*;

fn batch() -> impl Strategy<Value = LogBatch> {
    let bytes = prop::collection::vec(any::<u8>(), 0..40);
    let entry = (1u64.., 1u64.., bytes).prop_map(|(index, term, data)| {
        let mut entry = Entry::default();
        (entry.index, entry.term, entry.data) = (index, term, data.into());
        entry
    });
    let position = any::<(u64, u64)>().prop_map(|(index, term)| LogPosition { index, term });
    let hard_state = any::<(u64, u64, u64)>().prop_map(|(term, vote, commit)| {
        let mut hard_state = HardState::default();
        (hard_state.term, hard_state.vote, hard_state.commit) = (term, vote, commit);
        hard_state
    });
    (prop::option::of(position), prop::collection::vec(entry, 0..6), hard_state)
        .prop_map(|(reset, entries, hard_state)| LogBatch { reset, entries, hard_state: Some(hard_state) })
}

proptest! {
    #[test]
    fn batch_round_trips_and_corruption_is_handled_safely(
        batch in batch(),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
    ) {
        let frame = FrameBuilder::new(&batch, None).finish(3, 7);
        let mut payload = parse(&frame, 0, 7).unwrap().payload.to_vec();
        let found: Vec<FrameRecord> = records(&payload).map(Result::unwrap).collect();
        prop_assert_eq!(to_batch(found), batch);
        for (at, value) in changes {
            let at = at.index(payload.len());
            payload[at] = value;
        }
        check(&payload);
        // Also check the frame as part of a log segment that starts with garbage.
        check(&[&[0xffu8; FRAME_ALIGNMENT][..], &frame].concat());
    }
}
