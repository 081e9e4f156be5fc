//! Consecutive failures, and whose requests they were. With affinity, one user's failures say nothing about other users.

/// The most affinity keys that a set holds.
const MAX_KEYS: usize = 8;

/// The affinity keys that failed last.
#[derive(Debug, Default)]
pub(crate) struct KeySet(Vec<u64>);

impl KeySet {
    /// Returns whether the key is new. A request without a key always is.
    pub(crate) fn insert(&mut self, key: Option<u64>) -> bool {
        let Some(key) = key else { return true };
        let is_new = !self.0.contains(&key);
        if is_new {
            self.0.truncate(MAX_KEYS - 1);
            self.0.insert(0, key);
        }
        is_new
    }
}

/// The failures since the last success.
#[derive(Debug, Default)]
pub(crate) struct FailureRun {
    pub(crate) len: u32,
    /// The number of different affinity keys among them.
    pub(crate) users: u32,
    keys: KeySet,
}

impl FailureRun {
    pub(crate) fn push(&mut self, key: Option<u64>) {
        self.len = self.len.saturating_add(1);
        self.users = self.users.saturating_add((key.is_some() && self.keys.insert(key)).into());
    }

    /// Whether there are at least `min_len` failures, and they are of that many users or include this one.
    pub(crate) fn affects(&self, key: u64, min_len: u32) -> bool {
        self.users >= min_len || self.len >= min_len && self.keys.0.contains(&key)
    }
}
