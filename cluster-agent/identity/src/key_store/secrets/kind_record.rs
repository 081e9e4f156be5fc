//! Stores the source's record of kinds in the Secret with the agent's identity.
//!
//! Every agent may read and update that Secret, also with the role of an earlier release, and an uninstall deletes it.
//! Earlier releases keep the entries.

use super::{IDENTITY_SECRET, KeyStoreSecretData, MEMBERSHIP_ENTRY, SecretError, SecretKeyStore};
use k8s_openapi::ByteString;
use sealane_agent_source::kubernetes::{KindRecord, KindRecordStore};
use std::collections::BTreeSet;

/// Each entry has one resource on each line.
const LISTED_KINDS_ENTRY: &str = "listed-kinds";
const USED_KINDS_ENTRY: &str = "used-kinds";

impl KindRecordStore for SecretKeyStore {
    type Error = SecretError;

    async fn merge(&self, observed: &KindRecord) -> Result<KindRecord, SecretError> {
        let add = |contents: &mut KeyStoreSecretData| Ok::<_, SecretError>(add(contents, observed));
        Ok(read(&self.update(IDENTITY_SECRET, "Opaque", add).await?))
    }
}

fn read(contents: &KeyStoreSecretData) -> KindRecord {
    let kinds = |entry: &str| {
        let text = contents.get(entry).map(|bytes| String::from_utf8_lossy(&bytes.0)).unwrap_or_default();
        text.split_whitespace().map(str::to_owned).collect()
    };
    KindRecord { listed: kinds(LISTED_KINDS_ENTRY), used: kinds(USED_KINDS_ENTRY) }
}

/// Returns whether the Secret must be written. A deleted Secret is not created again.
fn add(contents: &mut KeyStoreSecretData, observed: &KindRecord) -> bool {
    let mut record = read(contents);
    if !contents.contains_key(MEMBERSHIP_ENTRY) || !record.merge(observed) {
        return false;
    }
    let lines = |kinds: BTreeSet<String>| ByteString(Vec::from_iter(kinds).join("\n").into_bytes());
    contents.insert(LISTED_KINDS_ENTRY.to_owned(), lines(record.listed));
    contents.insert(USED_KINDS_ENTRY.to_owned(), lines(record.used));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(listed: &[&str], used: &[&str]) -> KindRecord {
        let set = |kinds: &[&str]| kinds.iter().map(ToString::to_string).collect();
        KindRecord { listed: set(listed), used: set(used) }
    }

    #[test]
    fn replicas_only_add_to_the_record_of_an_existing_secret() {
        let mut contents = KeyStoreSecretData::new();
        assert!(!add(&mut contents, &record(&["a"], &["a"])));
        contents.insert(MEMBERSHIP_ENTRY.to_owned(), ByteString(Vec::new()));
        assert!(add(&mut contents, &record(&["a"], &["a"])));
        assert!(add(&mut contents, &record(&["a", "b"], &[])));
        assert!(!add(&mut contents, &record(&["b"], &[])));
        assert_eq!(read(&contents), record(&["a", "b"], &["a"]));
    }
}
