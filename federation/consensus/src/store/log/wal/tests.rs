use super::*;
use proptest::prelude::*;
use std::fs;
use std::os::unix::fs::FileExt;

const SMALL: WalConfig = WalConfig { segment_bytes: 4096, cache_bytes: 512 };

fn entry(index: u64, term: u64, data: &[u8]) -> Entry {
    let mut e = Entry::default();
    (e.index, e.term) = (index, term);
    e.data = data.to_vec().into();
    e
}

fn hard_state(term: u64, vote: u64, commit: u64) -> HardState {
    let mut h = HardState::default();
    (h.term, h.vote, h.commit) = (term, vote, commit);
    h
}

fn base() -> LogPosition {
    LogPosition { index: 1, term: 1 }
}

fn create(dir: &Path) -> Wal {
    Wal::create(dir, SMALL, base(), &hard_state(1, 0, 1), 7).unwrap()
}

fn open(dir: &Path) -> Result<Wal, RaftLogError> {
    Wal::open(dir, SMALL, Vec::new)
}

fn append(wal: &mut Wal, range: std::ops::Range<u64>, term: u64, len: usize) {
    for index in range {
        let entries = vec![entry(index, term, &vec![index as u8; len])];
        wal.write(&LogBatch { entries, ..LogBatch::default() }).unwrap();
    }
}

/// A simple in-memory model of the log.
#[derive(Debug, Clone, PartialEq)]
struct ReferenceLog {
    hard_state: HardState,
    truncated: LogPosition,
    entries: Vec<Entry>,
}

impl ReferenceLog {
    fn new() -> Self {
        ReferenceLog { hard_state: hard_state(1, 0, 1), truncated: base(), entries: Vec::new() }
    }

    fn of(wal: &Wal) -> Self {
        let (first, last) = (wal.truncated().index + 1, wal.last().index);
        let entries = if first > last { Vec::new() } else { wal.entries(first, last + 1, u64::MAX).unwrap() };
        ReferenceLog { hard_state: wal.hard_state(), truncated: wal.truncated(), entries }
    }

    fn last(&self) -> u64 {
        self.entries.last().map_or(self.truncated.index, |e| e.index)
    }

    fn term(&self, index: u64) -> u64 {
        self.entries.iter().find(|e| e.index == index).map_or(self.truncated.term, |e| e.term)
    }

    fn write(&mut self, batch: &LogBatch) {
        if let Some(position) = batch.reset {
            (self.truncated, self.entries) = (position, Vec::new());
        }
        if let Some(first) = batch.entries.first() {
            self.entries.retain(|e| e.index < first.index);
            self.entries.extend(batch.entries.iter().cloned());
        }
        if let Some(hard_state) = &batch.hard_state {
            self.hard_state = hard_state.clone();
        }
    }

    fn compact(&mut self, index: u64) {
        self.truncated = LogPosition { index, term: self.term(index) };
        self.entries.retain(|e| e.index > index);
    }
}

#[derive(Debug, Clone)]
enum WalOp {
    /// Overwrite the last `over` entries, and append `count` entries of `size` bytes.
    Append {
        over: u64,
        count: u64,
        size: usize,
    },
    HardState,
    Compact {
        back: u64,
    },
    Reset {
        ahead: u64,
    },
    Reopen,
}

fn op() -> impl Strategy<Value = WalOp> {
    prop_oneof![
        6 => (0..4u64, 1..12u64, 0..700usize).prop_map(|(over, count, size)| WalOp::Append { over, count, size }),
        2 => Just(WalOp::HardState),
        2 => (0..20u64).prop_map(|back| WalOp::Compact { back }),
        1 => (0..50u64).prop_map(|ahead| WalOp::Reset { ahead }),
        2 => Just(WalOp::Reopen),
    ]
}

/// The batch that a test operation produces for the model log in the given term.
fn batch_of(op: &WalOp, model: &ReferenceLog, term: u64) -> Option<LogBatch> {
    match op {
        WalOp::Append { over, count, size } => {
            let first = (model.last() + 1).saturating_sub(*over).max(model.truncated.index + 1);
            let entries = (first..first + count).map(|i| entry(i, term, &vec![i as u8; *size])).collect();
            Some(LogBatch { entries, hard_state: Some(hard_state(term, 1, 1)), ..LogBatch::default() })
        }
        WalOp::HardState => {
            Some(LogBatch { hard_state: Some(hard_state(term, 2, 1)), ..LogBatch::default() })
        }
        WalOp::Reset { ahead } => {
            let index = model.last() + ahead;
            let (reset, hard_state) = (Some(LogPosition { index, term }), Some(hard_state(term, 0, index)));
            Some(LogBatch { reset, hard_state, ..LogBatch::default() })
        }
        WalOp::Compact { .. } | WalOp::Reopen => None,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn behaves_as_the_model_through_restarts(ops in prop::collection::vec(op(), 1..40)) {
        let dir = tempfile::tempdir().unwrap();
        let mut wal = create(dir.path());
        let mut model = ReferenceLog::new();
        for (n, op) in ops.iter().enumerate() {
            if let Some(batch) = batch_of(op, &model, n as u64 + 2) {
                wal.write(&batch).unwrap();
                model.write(&batch);
            } else if let WalOp::Compact { back } = op {
                let to = model.last().saturating_sub(*back);
                wal.compact(to).unwrap();
                if to > model.truncated.index {
                    model.compact(to);
                }
            } else {
                drop(wal);
                wal = open(dir.path()).unwrap();
            }
            prop_assert_eq!(&ReferenceLog::of(&wal), &model);
            prop_assert!(wal.index.cached_bytes <= SMALL.cache_bytes.max(800), "{}", wal.index.cached_bytes);
        }
    }

    /// However a crash tears the last frame, all earlier frames survive and the log stays writable.
    #[test]
    fn a_torn_tail_is_cut(writes in 1..20u64, size in 1..900usize, kept in 0.0..1.0f64, junk in any::<u8>()) {
        let dir = tempfile::tempdir().unwrap();
        let mut wal = create(dir.path());
        append(&mut wal, 2..2 + writes, 2, size);
        let before = ReferenceLog::of(&wal);
        let (path, from) = (wal.current().unwrap().path().to_owned(), wal.end);
        append(&mut wal, 2 + writes..3 + writes, 2, size);
        let rotated = wal.current().unwrap().path() != path;
        let (path, from) = if rotated {
            (wal.current().unwrap().path().to_owned(), segment::SEGMENT_HEADER_BYTES as u64)
        } else {
            (path, from)
        };
        let to = wal.end;
        drop(wal);
        let file = fs::File::options().write(true).open(&path).unwrap();
        let torn = from + ((to - from) as f64 * kept) as u64;
        // Start the simulated torn write before the frame's last bytes: they may be padding, and losing only padding does no
        // damage.
        let torn = torn.min(to - frame::FRAME_ALIGNMENT as u64 - 1);
        file.write_all_at(&vec![junk; (to - torn) as usize], torn).unwrap();
        let bytes = fs::read(&path).unwrap();
        let whole = bytes.get(from as usize..).and_then(|_| frame::parse(&bytes, from as usize, WalSegment::open(&path).unwrap().0.salt));
        prop_assume!(whole.is_none());
        let mut wal = open(dir.path()).unwrap();
        prop_assert_eq!(&ReferenceLog::of(&wal), &before);
        append(&mut wal, 2 + writes..9 + writes, 3, size);
        let after = ReferenceLog::of(&wal);
        drop(wal);
        prop_assert_eq!(ReferenceLog::of(&open(dir.path()).unwrap()), after);
    }

    /// A flipped bit in any frame before the last is detected.
    #[test]
    fn a_flipped_bit_before_the_last_frame_is_refused(at in 0.0..1.0f64, bit in 0..8u8, size in 1..600usize) {
        let dir = tempfile::tempdir().unwrap();
        let mut wal = create(dir.path());
        append(&mut wal, 2..30, 2, size);
        let whole = ReferenceLog::of(&wal);
        let last = wal.current;
        drop(wal);
        let paths = segment::list(dir.path()).unwrap();
        let path = &paths[((paths.len() as f64) * at) as usize];
        let mut bytes = fs::read(path).unwrap();
        let offset = (bytes.len() as f64 * (at * 7.0).fract()) as usize;
        bytes[offset] ^= 1 << bit;
        fs::write(path, &bytes).unwrap();
        match open(dir.path()) {
            Err(RaftLogError::Damaged { .. } | RaftLogError::Format { .. }) => {}
            Err(other) => prop_assert!(false, "{other}"),
            // The log may still open: a bit flip in padding or trailing zeros is harmless, and a damaged last frame may be
            // dropped as a torn write.
            Ok(wal) => {
                let found = ReferenceLog::of(&wal);
                let same = found == whole;
                let cut = path == &WalSegment::path_of(dir.path(), last)
                    && found.entries.len() + 1 == whole.entries.len();
                prop_assert!(same || cut);
            }
        }
    }
}

#[test]
fn damage_before_an_intact_frame_reports_offset_and_advice() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = create(dir.path());
    append(&mut wal, 2..3, 2, 100);
    let at = wal.end;
    append(&mut wal, 3..6, 2, 100);
    let path = wal.current().unwrap().path().to_owned();
    drop(wal);
    let file = fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(&[0xff; 4], at + 30).unwrap();
    let error = open(dir.path()).unwrap_err();
    let RaftLogError::Damaged { offset, .. } = &error else { panic!("{error}") };
    assert_eq!(*offset, at);
    assert!(error.to_string().contains("sealane-federation recover --force-new-cluster"), "{error}");
    let salvage = Wal::salvage(dir.path()).unwrap();
    assert_eq!(salvage.entries, vec![entry(2, 2, &[2; 100])]);
    assert!(salvage.damage.is_some());
}

#[test]
fn a_missing_segment_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = create(dir.path());
    append(&mut wal, 2..40, 2, 500);
    assert!(wal.segments.len() > 3);
    drop(wal);
    let paths = segment::list(dir.path()).unwrap();
    fs::remove_file(&paths[1]).unwrap();
    let error = open(dir.path()).unwrap_err();
    assert!(matches!(error, RaftLogError::Damaged { .. }), "{error}");
}

/// Builds a log of entries 2 to 39 and deletes its two oldest segments. Returns the first remaining index.
fn log_without_oldest_segments(dir: &Path) -> u64 {
    let mut wal = create(dir);
    append(&mut wal, 2..40, 2, 500);
    let third = *wal.segments.keys().nth(2).unwrap();
    let first = (2..40).find(|i| wal.index.slot(*i).unwrap().segment == third).unwrap();
    drop(wal);
    for path in &segment::list(dir).unwrap()[..2] {
        fs::remove_file(path).unwrap();
    }
    first
}

#[test]
fn without_its_oldest_segments_a_log_goes_on_from_a_snapshot_that_covers_them() {
    for beyond in [0, 1, 5] {
        let dir = tempfile::tempdir().unwrap();
        let first = log_without_oldest_segments(dir.path());
        let at = |index, term| LogPosition { index, term };
        let position = at(first - 1 + beyond, 2);
        // None of these snapshots can replace the deleted segments: one is too old, one has a different raft term, and one
        // is beyond the log's end.
        for useless in [at(first - 2, 2), at(first + 1, 1), at(40, 2)] {
            let error = Wal::open(dir.path(), SMALL, || vec![useless]).unwrap_err();
            assert!(matches!(error, RaftLogError::Damaged { .. }), "{useless:?}: {error}");
        }
        let mut wal = Wal::open(dir.path(), SMALL, || vec![at(first - 2, 2), position, at(39, 2)]).unwrap();
        assert_eq!((wal.truncated(), wal.last()), (position, at(39, 2)));
        let retained: Vec<Entry> = (position.index + 1..40).map(|i| entry(i, 2, &[i as u8; 500])).collect();
        assert_eq!(ReferenceLog::of(&wal).entries, retained);
        append(&mut wal, 40..45, 3, 500);
        let whole = ReferenceLog::of(&wal);
        drop(wal);
        assert_eq!(ReferenceLog::of(&open(dir.path()).unwrap()), whole, "and once for all");
    }
}

/// A snapshot can replace the oldest segments, but no other missing segment.
#[test]
fn without_its_oldest_segments_a_log_that_lacks_a_later_one_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let first = log_without_oldest_segments(dir.path());
    let paths = segment::list(dir.path()).unwrap();
    assert!(paths.len() > 2);
    fs::remove_file(&paths[1]).unwrap();
    let covered = || vec![LogPosition { index: first - 1, term: 2 }];
    let error = Wal::open(dir.path(), SMALL, covered).unwrap_err();
    assert!(error.to_string().contains("is missing before it"), "{error}");
}

/// The server was killed after creating a segment and before writing its first frame, and then the older segments were lost.
#[test]
fn a_log_of_which_only_an_empty_segment_is_left_is_refused() {
    let (dir, aside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut wal = create(dir.path());
    append(&mut wal, 2..20, 2, 500);
    wal.sync().unwrap();
    let whole = ReferenceLog::of(&wal);
    wal.rotate(0).unwrap();
    drop(wal);
    let paths = segment::list(dir.path()).unwrap();
    let older = &paths[..paths.len() - 1];
    let aside = |path: &Path| aside.path().join(path.file_name().unwrap());
    for path in older {
        fs::copy(path, aside(path)).unwrap();
        fs::remove_file(path).unwrap();
    }
    let error = Wal::open(dir.path(), SMALL, || vec![LogPosition { index: 19, term: 2 }]).unwrap_err();
    assert!(error.to_string().contains("no undamaged frame is left of it"), "{error}");
    for path in older {
        fs::copy(aside(path), path).unwrap();
    }
    assert_eq!(ReferenceLog::of(&open(dir.path()).unwrap()), whole, "nothing is lost when they are back");
}

#[test]
fn a_log_that_ends_before_what_was_committed_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = create(dir.path());
    append(&mut wal, 2..20, 2, 500);
    // Write only hard states (votes) until the log starts a new segment, which then holds no entry.
    let before = wal.current;
    while wal.current == before {
        wal.write(&LogBatch { hard_state: Some(hard_state(3, 1, 19)), ..LogBatch::default() }).unwrap();
    }
    drop(wal);
    let paths = segment::list(dir.path()).unwrap();
    for path in &paths[..paths.len() - 1] {
        fs::remove_file(path).unwrap();
    }
    let covered = || vec![LogPosition { index: 19, term: 2 }];
    let error = Wal::open(dir.path(), SMALL, covered).unwrap_err();
    assert!(error.to_string().contains("entry 19 was committed, but it ends at 1"), "{error}");
}

#[test]
fn larger_old_segments_are_filled_only_to_the_configured_size() {
    let dir = tempfile::tempdir().unwrap();
    let large = WalConfig { segment_bytes: 1 << 20, ..SMALL };
    drop(Wal::create(dir.path(), large, base(), &hard_state(1, 0, 1), 7).unwrap());
    let mut wal = open(dir.path()).unwrap();
    append(&mut wal, 2..40, 2, 500);
    assert!(wal.segments.len() > 3, "{}", wal.segments.len());
    let whole = ReferenceLog::of(&wal);
    drop(wal);
    assert_eq!(ReferenceLog::of(&open(dir.path()).unwrap()), whole);
}

#[test]
fn an_emptied_directory_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(create(dir.path()));
    for path in segment::list(dir.path()).unwrap() {
        fs::remove_file(path).unwrap();
    }
    assert!(matches!(open(dir.path()), Err(RaftLogError::Damaged { .. })));
}

#[test]
fn frame_embedded_in_a_command_is_not_parsed_as_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = create(dir.path());
    append(&mut wal, 2..3, 2, 100);
    // Forge a frame as an attacker would who knows the format and the sequence number but not the salt.
    let forged =
        FrameBuilder::new(&LogBatch { entries: vec![entry(3, 2, b"x")], ..LogBatch::default() }, None)
            .finish(4, 0);
    let at = wal.end;
    let mut data = vec![0; 8];
    data.extend(&forged);
    for shift in 0..8 {
        let entries = vec![entry(3, 2, &data[shift..])];
        wal.write(&LogBatch { entries, ..LogBatch::default() }).unwrap();
    }
    drop(wal);
    let (segment, bytes) = WalSegment::open(&segment::list(dir.path()).unwrap()[0]).unwrap();
    let mut here = at as usize;
    while let Some(found) = frame::parse(&bytes, here, segment.salt) {
        assert_eq!(frame::find_after(&bytes[..found.end], here, segment.salt), None);
        here = found.end;
    }
}

#[test]
fn a_batch_larger_than_a_segment_has_one_of_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = create(dir.path());
    let batch = LogBatch { entries: vec![entry(2, 2, &[5; 20_000])], ..LogBatch::default() };
    wal.write(&batch).unwrap();
    append(&mut wal, 3..9, 2, 100);
    let whole = ReferenceLog::of(&wal);
    drop(wal);
    assert_eq!(ReferenceLog::of(&open(dir.path()).unwrap()), whole);
}

#[test]
fn compaction_frees_disk_space_and_keeps_hard_state() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = create(dir.path());
    wal.write(&LogBatch { hard_state: Some(hard_state(5, 3, 1)), ..LogBatch::default() }).unwrap();
    append(&mut wal, 2..200, 5, 400);
    let before = segment::list(dir.path()).unwrap().len();
    wal.compact(190).unwrap();
    let after = segment::list(dir.path()).unwrap().len();
    assert!(before > 15 && after < 4, "{before} {after}");
    drop(wal);
    let wal = open(dir.path()).unwrap();
    assert_eq!(
        (wal.hard_state(), wal.truncated()),
        (hard_state(5, 3, 1), LogPosition { index: 190, term: 5 })
    );
    assert_eq!((wal.term(190), wal.term(189), wal.last().index), (Some(5), None, 199));
}

/// Makes the next attempt to create a segment fail with a full disk.
fn fill_disk(wal: &mut Wal) {
    wal.spare = None;
    let spare = wal.dir.join("spare.tmp");
    fs::remove_file(&spare).unwrap();
    std::os::unix::fs::symlink("/dev/full", spare).unwrap();
}

#[test]
fn write_on_full_disk_succeeds_on_retry() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = create(dir.path());
    fill_disk(&mut wal);
    let mut refused = 0;
    for index in 2..40 {
        let batch = LogBatch { entries: vec![entry(index, 2, &[index as u8; 500])], ..LogBatch::default() };
        if let Err(error) = wal.write(&batch) {
            assert!(error.is_disk_full(), "{error}");
            assert_eq!(wal.last().index, index - 1);
            refused += 1;
            wal.write(&batch).unwrap();
        }
        wal.sync().unwrap();
    }
    assert_eq!(refused, 1);
    let whole = ReferenceLog::of(&wal);
    drop(wal);
    assert_eq!(ReferenceLog::of(&open(dir.path()).unwrap()), whole);
}

#[test]
fn failed_spare_segment_is_recreated_on_demand() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = create(dir.path());
    fill_disk(&mut wal);
    wal.spare = Some(SpareSegment::start(dir.path(), SMALL.segment_bytes));
    append(&mut wal, 2..40, 2, 500);
    assert!(wal.segments.len() > 3);
}

#[test]
fn failed_write_or_sync_is_repaired_before_the_next_frame() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = create(dir.path());
    append(&mut wal, 2..4, 2, 300);
    // Simulate a failed fsync after which the kernel dropped the unwritten page.
    let frame = wal.unsynced.as_mut().unwrap();
    frame.failed = true;
    let (at, len) = (frame.at, frame.bytes.len());
    wal.current().unwrap().write(&vec![0; len], at).unwrap();
    wal.sync().unwrap();
    // Simulate a partial write.
    wal.current().unwrap().write(&[0xff; 700], wal.end).unwrap();
    wal.torn = true;
    append(&mut wal, 4..40, 2, 300);
    let whole = ReferenceLog::of(&wal);
    drop(wal);
    assert_eq!(ReferenceLog::of(&open(dir.path()).unwrap()), whole);
}

#[test]
fn a_segment_that_got_its_first_frame_late_begins_with_the_hard_state_too() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = create(dir.path());
    let voted = hard_state(3, 2, 1);
    wal.write(&LogBatch { hard_state: Some(voted.clone()), ..LogBatch::default() }).unwrap();
    append(&mut wal, 2..4, 3, 10);
    wal.sync().unwrap();
    wal.rotate(0).unwrap();
    drop(wal);
    let mut wal = open(dir.path()).unwrap();
    append(&mut wal, 4..6, 3, 10);
    wal.compact(4).unwrap();
    assert_eq!(wal.segments.len(), 1);
    drop(wal);
    assert_eq!(open(dir.path()).unwrap().hard_state(), voted);
}

#[test]
fn batch_written_twice_is_stored_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = create(dir.path());
    let reset = Some(LogPosition { index: 7, term: 2 });
    let batch =
        LogBatch { reset, entries: vec![entry(8, 2, b"x"), entry(9, 2, b"y")], ..LogBatch::default() };
    wal.write(&batch).unwrap();
    let once = ReferenceLog::of(&wal);
    wal.write(&batch).unwrap();
    assert_eq!(ReferenceLog::of(&wal), once);
    drop(wal);
    assert_eq!(ReferenceLog::of(&open(dir.path()).unwrap()), once);
}

#[test]
fn after_an_error_nothing_is_written_any_more() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = create(dir.path());
    let gap = LogBatch { entries: vec![entry(9, 2, b"x"), entry(11, 2, b"x")], ..LogBatch::default() };
    assert!(matches!(wal.write(&gap), Err(RaftLogError::Misuse(_))));
    let fine = LogBatch { hard_state: Some(hard_state(9, 9, 9)), ..LogBatch::default() };
    assert!(matches!(wal.write(&fine), Err(RaftLogError::Stopped)));
}
