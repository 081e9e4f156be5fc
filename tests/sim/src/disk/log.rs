//! The simulated raft log: its visible and its durable content.

use super::{DiskFullMode, DiskState, SimDisk};
use crate::random::SimRng;
use raft::eraftpb::{Entry, HardState};
use sealane_federation_consensus::sim::{LogBatch, LogPosition, RaftLog, RaftLogError};
use std::collections::VecDeque;
use std::io::ErrorKind;
use std::path::PathBuf;

#[derive(Debug, Clone, Default)]
struct LogContent {
    hard_state: HardState,
    truncated: LogPosition,
    entries: VecDeque<Entry>,
}

#[derive(Debug)]
enum LogWrite {
    Batch(LogBatch),
    Truncate(LogPosition),
}

/// The simulated raft log: the content that the process sees, the durable content, and the unsynced writes by which they
/// differ.
#[derive(Debug)]
pub(super) struct LogState {
    visible: LogContent,
    durable: LogContent,
    unsynced: VecDeque<LogWrite>,
}

impl LogContent {
    fn last(&self) -> LogPosition {
        self.entries.back().map_or(self.truncated, |e| LogPosition { index: e.index, term: e.term })
    }

    fn get(&self, index: u64) -> Option<&Entry> {
        let first = self.entries.front()?.index;
        self.entries.get(usize::try_from(index.checked_sub(first)?).ok()?)
    }

    fn term(&self, index: u64) -> Option<u64> {
        if index == self.truncated.index {
            return Some(self.truncated.term);
        }
        self.get(index).map(|e| e.term)
    }

    fn apply(&mut self, write: &LogWrite) -> Result<(), RaftLogError> {
        match write {
            LogWrite::Batch(batch) => self.batch(batch),
            LogWrite::Truncate(to) => {
                while self.entries.front().is_some_and(|e| e.index <= to.index) {
                    self.entries.pop_front();
                }
                self.truncated = *to;
                Ok(())
            }
        }
    }

    fn batch(&mut self, batch: &LogBatch) -> Result<(), RaftLogError> {
        if let Some(position) = batch.reset {
            self.entries.clear();
            self.truncated = position;
        }
        for entry in &batch.entries {
            if entry.index <= self.truncated.index || entry.index > self.last().index + 1 {
                let (index, last) = (entry.index, self.last().index);
                return Err(RaftLogError::Misuse(format!("write entry {index} after entry {last}")));
            }
            while self.last().index >= entry.index {
                self.entries.pop_back();
            }
            self.entries.push_back(entry.clone());
        }
        if let Some(hard_state) = &batch.hard_state {
            self.hard_state = hard_state.clone();
        }
        Ok(())
    }
}

impl LogState {
    pub(super) fn new(truncated: LogPosition, hard_state: &HardState) -> Self {
        let visible = LogContent { hard_state: hard_state.clone(), truncated, entries: VecDeque::new() };
        LogState { durable: visible.clone(), visible, unsynced: VecDeque::new() }
    }

    fn write(&mut self, write: LogWrite) -> Result<(), RaftLogError> {
        self.visible.apply(&write)?;
        self.unsynced.push_back(write);
        Ok(())
    }

    fn sync(&mut self, writes: usize) {
        for write in self.unsynced.drain(..writes) {
            // Applying the write to the durable log cannot fail: the log that the process sees has already accepted the same
            // write.
            let result = self.durable.apply(&write);
            debug_assert!(result.is_ok());
        }
    }

    pub(super) fn crash(&mut self, random: &mut SimRng) {
        // In most simulated crashes all unsynced log writes are lost. In the others the OS had already written back the
        // first few.
        let surviving = if random.permille(300) { random.below(self.unsynced.len() as u64 + 1) } else { 0 };
        self.sync(surviving as usize);
        self.unsynced.clear();
        self.visible = self.durable.clone();
    }
}

/// The simulated disk's raft log, which implements `RaftLog` for the replica.
#[derive(Debug)]
pub(crate) struct SimLog(pub(crate) SimDisk);

impl SimLog {
    fn read<T>(&self, read: impl FnOnce(&LogContent) -> T) -> T {
        read(&self.0.lock().log.visible)
    }
}

fn check_alive(inner: &mut DiskState) -> Result<(), RaftLogError> {
    inner.count_operation().map_err(|_| RaftLogError::Stopped)
}

fn check_space(inner: &DiskState, lacks: &[DiskFullMode]) -> Result<(), RaftLogError> {
    if inner.full.is_none_or(|full| !lacks.contains(&full)) {
        return Ok(());
    }
    let path = PathBuf::from("simulated");
    Err(RaftLogError::Io { doing: "write", path, source: ErrorKind::StorageFull.into() })
}

impl RaftLog for SimLog {
    fn hard_state(&self) -> HardState {
        self.read(|log| log.hard_state.clone())
    }

    fn truncated(&self) -> LogPosition {
        self.read(|log| log.truncated)
    }

    fn last(&self) -> LogPosition {
        self.read(LogContent::last)
    }

    fn term(&self, index: u64) -> Option<u64> {
        self.read(|log| log.term(index))
    }

    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, RaftLogError> {
        self.read(|log| {
            let (mut found, mut bytes) = (Vec::new(), 0);
            for index in low..high {
                let missing = || RaftLogError::Misuse(format!("read entry {index}, which it has not"));
                let entry = log.get(index).ok_or_else(missing)?;
                bytes += entry.data.len() as u64 + 16;
                if bytes > max_bytes && !found.is_empty() {
                    break;
                }
                found.push(entry.clone());
            }
            Ok(found)
        })
    }

    fn write(&mut self, batch: &LogBatch) -> Result<(), RaftLogError> {
        let mut inner = self.0.lock();
        check_alive(&mut inner)?;
        check_space(&inner, &[DiskFullMode::Writes])?;
        if batch.is_empty() { Ok(()) } else { inner.log.write(LogWrite::Batch(batch.clone())) }
    }

    fn sync(&mut self) -> Result<(), RaftLogError> {
        let mut inner = self.0.lock();
        check_alive(&mut inner)?;
        check_space(&inner, &[DiskFullMode::Syncs])?;
        let all = inner.log.unsynced.len();
        inner.log.sync(all);
        inner.syncs += 1;
        Ok(())
    }

    fn compact(&mut self, index: u64) -> Result<(), RaftLogError> {
        let mut inner = self.0.lock();
        check_alive(&mut inner)?;
        check_space(&inner, &[DiskFullMode::Writes, DiskFullMode::Syncs])?;
        let missing = || RaftLogError::Misuse(format!("forget entries up to {index}, which it has not"));
        let term = inner.log.visible.term(index).ok_or_else(missing)?;
        inner.log.write(LogWrite::Truncate(LogPosition { index, term }))?;
        check_alive(&mut inner)?;
        let all = inner.log.unsynced.len();
        inner.log.sync(all);
        inner.syncs += 1;
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.read(|log| log.entries.iter().map(|e| e.data.len() as u64 + 16).sum())
    }
}
