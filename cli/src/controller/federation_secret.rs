//! The Secret that records the federation: its id, its root certificate and the root key.
//!
//! Invariant: the federation record (id and root CA) is written completely, and its id never changes. A write uses the
//! resourceVersion that was read, so a concurrent write is never overwritten. An annotation marks that a record was written,
//! and survives if the Secret's data is emptied. The chart marks a new Secret as unused.

use super::bootstrap_plan::SecretState;
use crate::k8s::with_api_timeout;
use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::PostParams;
use kube::{Api, Client};
use sealane_core::identity::FederationId;
use sealane_core::name::Namespace;
use sealane_core::text::encoding::decode_value;
use sealane_federation::identity::root_lineage::{RootKey, RootLineage};
use std::collections::BTreeMap;

/// The annotation that marks a new Secret, in which no federation was ever recorded.
pub(super) const UNUSED_ANNOTATION: &str = "sealane.dev/unused";
/// The annotation with the recorded federation's id.
const FEDERATION_ANNOTATION: &str = "sealane.dev/federation";
/// The annotation with the backup that was restored last.
const RESTORED_ANNOTATION: &str = "sealane.dev/restored";

const FEDERATION: &str = "federation";
const ROOT: &str = "root.pem";
const KEY: &str = "root.key";

/// The federation's id and root CA.
#[derive(Debug, Clone)]
pub(super) struct FederationRecord {
    pub(super) federation: FederationId,
    pub(super) root: RootKey,
}

/// The Secret that was read, with its parsed federation record.
#[derive(Debug)]
pub(super) struct RecordSecret {
    pub(super) record: Option<FederationRecord>,
    secret: Secret,
}

impl RecordSecret {
    /// The Secret's state: it records a federation (id and root CA), has lost that record, is marked as never used, or is
    /// empty and unmarked.
    ///
    /// # Errors
    /// Fails if the annotation is invalid, or names another federation.
    pub(super) fn recorded(&self) -> Result<SecretState> {
        let annotations = self.secret.metadata.annotations.as_ref();
        let mark = annotations.and_then(|a| a.get(FEDERATION_ANNOTATION));
        let mark: Option<FederationId> =
            mark.map(|id| id.parse()).transpose().context(FEDERATION_ANNOTATION)?;
        Ok(match (&self.record, mark) {
            (Some(record), Some(mark)) if record.federation != mark => {
                bail!(
                    "it records the federation {}, but its annotation {FEDERATION_ANNOTATION} says {mark}: one of them was changed. \
                     Restore the Secret from its copy",
                    record.federation
                )
            }
            (Some(record), _) => SecretState::Federation(record.federation),
            (None, Some(lost)) => SecretState::Lost(lost),
            (None, None)
                if annotations.is_some_and(|a| a.get(UNUSED_ANNOTATION).is_some_and(|v| v == "true")) =>
            {
                SecretState::Unused
            }
            (None, None) => SecretState::Unmarked,
        })
    }

    /// Whether the Secret has the annotation with the federation's id, which older servers do not write.
    pub(super) fn is_marked(&self) -> bool {
        let annotations = self.secret.metadata.annotations.as_ref();
        annotations.is_some_and(|a| a.contains_key(FEDERATION_ANNOTATION))
    }

    /// The backup that was restored last.
    pub(super) fn restored(&self) -> Option<&str> {
        self.secret.metadata.annotations.as_ref()?.get(RESTORED_ANNOTATION).map(String::as_str)
    }

    /// Sets the annotation for the restored backup.
    pub(super) fn with_restored(mut self, from: &str) -> Self {
        let annotations = self.secret.metadata.annotations.get_or_insert_default();
        annotations.insert(RESTORED_ANNOTATION.to_owned(), from.to_owned());
        self
    }
}

/// The outcome of writing the Secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordWriteOutcome {
    /// The write succeeded.
    Done,
    /// The Secret was changed since it was read.
    Conflict,
}

/// Reads and writes the Kubernetes Secret that holds the federation record (id and root CA).
#[derive(Debug)]
pub(super) struct RecordStore {
    secrets: Api<Secret>,
    name: String,
}

impl RecordStore {
    pub(super) fn new(client: Client, namespace: &str, name: &str) -> Self {
        RecordStore { secrets: Api::namespaced(client, namespace), name: name.to_owned() }
    }

    /// Reads the Secret with the federation record (id and root CA). An empty Secret has no record.
    pub(super) async fn read(&self) -> Result<RecordSecret> {
        let secret = with_api_timeout(self.secrets.get_opt(&self.name)).await?;
        let secret = secret.with_context(|| format!("cannot read the Secret {}", self.name))?;
        let secret = secret.with_context(|| {
            format!("the Secret {} does not exist: the chart sealane-federation creates it in the servers' cluster and namespace", self.name)
        })?;
        let record = parse(secret.data.as_ref()).with_context(|| format!("the Secret {}", self.name))?;
        Ok(RecordSecret { record, secret })
    }

    /// Writes the federation record (id and root CA) and the annotation with its id to the Secret, unless the Secret records
    /// another federation.
    pub(super) async fn write(
        &self,
        found: RecordSecret,
        record: &FederationRecord,
    ) -> Result<RecordWriteOutcome> {
        let other = found.record.as_ref().is_some_and(|r| r.federation != record.federation);
        ensure!(!other, "the Secret {} already records another federation", self.name);
        let mut secret = found.secret;
        let annotations = secret.metadata.annotations.get_or_insert_default();
        // Leave the `sealane.dev/unused` annotation in place: reapplying the rendered chart would restore it anyway, and the
        // federation annotation takes precedence.
        annotations.insert(FEDERATION_ANNOTATION.to_owned(), record.federation.to_string());
        let key = record.root.authority().key().to_pem();
        let content = [
            (FEDERATION, record.federation.to_string().into_bytes()),
            (ROOT, record.root.lineage().to_pem().into_bytes()),
            (KEY, key.as_bytes().to_vec()),
        ];
        let data = secret.data.get_or_insert_default();
        data.extend(content.map(|(key, value)| (key.to_owned(), ByteString(value))));
        // The Secret carries the resourceVersion that was read, so the API server refuses a stale write.
        let parameters = PostParams::default();
        match with_api_timeout(self.secrets.replace(&self.name, &parameters, &secret)).await? {
            Ok(_) => Ok(RecordWriteOutcome::Done),
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(RecordWriteOutcome::Conflict),
            Err(error) => Err(error).with_context(|| format!("cannot write the Secret {}", self.name)),
        }
    }
}

/// Replaces the root in the Secret with the result of `step`, and returns it.
pub(crate) async fn update_root(
    client: Client,
    namespace: &Namespace,
    name: &str,
    step: impl FnOnce(RootKey) -> Result<RootKey>,
) -> Result<RootKey> {
    let records = RecordStore::new(client, namespace.as_str(), name);
    let found = records.read().await?;
    let record = found.record.clone();
    let record = record.with_context(|| format!("the Secret {name} records no federation: restore it"))?;
    let next = FederationRecord { federation: record.federation, root: step(record.root)? };
    let written = records.write(found, &next).await?;
    ensure!(written == RecordWriteOutcome::Done, "the Secret {name} changed meanwhile: repeat the command");
    Ok(next.root)
}

/// Parses the federation record from the Secret's data, which must have all three keys or none. A partial record is an
/// error, so that no new federation is created over it.
fn parse(data: Option<&BTreeMap<String, ByteString>>) -> Result<Option<FederationRecord>> {
    let get = |key: &str| data.and_then(|d| d.get(key)).map(|v| v.0.as_slice());
    let (federation, root, key) = match (get(FEDERATION), get(ROOT), get(KEY)) {
        (None, None, None) => return Ok(None),
        (Some(federation), Some(root), Some(key)) => (federation, root, key),
        _ => bail!("it must contain {FEDERATION}, {ROOT} and {KEY}, or none of them"),
    };
    let federation = decode_value(federation).parse().context(FEDERATION)?;
    let root = RootLineage::parse(root).and_then(|lineage| RootKey::new(lineage, key));
    let root = root.context("its root certificate and key")?;
    Ok(Some(FederationRecord { federation, root }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_trust::clock;

    fn root() -> RootKey {
        RootKey::generate(&"sealane.local".parse().unwrap()).unwrap()
    }

    #[test]
    fn a_record_is_whole_or_refused() {
        assert!(parse(None).unwrap().is_none() && parse(Some(&BTreeMap::new())).unwrap().is_none());
        let root = root().lineage().revoke(clock::now()).unwrap();
        let id = FederationId([7; 16]);
        let bytes = |text: &str| ByteString(text.as_bytes().to_vec());
        let whole = BTreeMap::from([
            (FEDERATION.to_owned(), bytes(&id.to_string())),
            (ROOT.to_owned(), bytes(&root.lineage().to_pem())),
            (KEY.to_owned(), bytes(&root.authority().key().to_pem())),
        ]);
        let read = parse(Some(&whole)).unwrap().unwrap();
        assert_eq!((read.federation, read.root.lineage()), (id, root.lineage()));
        for key in [FEDERATION, ROOT, KEY] {
            let mut part = whole.clone();
            part.remove(key);
            assert!(parse(Some(&part)).is_err(), "without {key}");
            part.insert(key.to_owned(), bytes("nonsense"));
            assert!(parse(Some(&part)).is_err(), "a damaged {key}");
        }
    }

    #[test]
    fn secret_that_lost_its_record_is_distinguished_from_a_new_one() {
        let id = FederationId([7; 16]);
        let recorded = |annotations: &[(&str, &str)], record: Option<FederationId>| {
            let pairs = annotations.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
            let mut secret = Secret::default();
            secret.metadata.annotations = Some(pairs.collect());
            let record = record.map(|federation| FederationRecord { federation, root: root() });
            let found = RecordSecret { record, secret };
            (found.recorded().map_err(drop), found.is_marked())
        };
        let text = id.to_string();
        let (unused, mark) = ((UNUSED_ANNOTATION, "true"), (FEDERATION_ANNOTATION, text.as_str()));
        assert_eq!(recorded(&[], None), (Ok(SecretState::Unmarked), false));
        assert_eq!(recorded(&[unused], None), (Ok(SecretState::Unused), false));
        // A Secret that is in use can also have the `sealane.dev/unused` annotation: the annotation stays in the chart's
        // rendered manifests, so a rollback puts it back.
        assert_eq!(recorded(&[unused, mark], None), (Ok(SecretState::Lost(id)), true));
        assert_eq!(recorded(&[unused, mark], Some(id)), (Ok(SecretState::Federation(id)), true));
        assert_eq!(recorded(&[mark], Some(id)), (Ok(SecretState::Federation(id)), true));
        assert_eq!(recorded(&[], Some(id)), (Ok(SecretState::Federation(id)), false));
        assert_eq!(recorded(&[mark], Some(FederationId([8; 16]))), (Err(()), true));
        assert_eq!(recorded(&[(FEDERATION_ANNOTATION, "nonsense")], None), (Err(()), true));
    }
}
