//! Joins the files of `sealane wait -f` into one text for the servers.
//!
//! Invariant: of an object that the servers do not check, only its kind and name leave this machine. Of a Secret, also its certificate.

use crate::manifest_input;
use anyhow::{Result, anyhow, ensure};
use sealane_agent::validate::ManifestText;
use sealane_api::rollout_kinds::{RolloutSupport, checked_kind, display_name, public_entries};
use serde_json::json;
use std::path::PathBuf;

/// The servers' limit of a request.
const MAX_TEXT_MIB: usize = 2;

/// The objects of all files.
#[derive(Debug, Default)]
pub(crate) struct WaitManifests {
    /// The objects as YAML documents.
    pub(crate) text: String,
    /// The names of those that servers before 0.5 skip.
    pub(super) since_05: Vec<String>,
}

impl WaitManifests {
    /// Reads files, folders and standard input.
    pub(crate) fn read(paths: &[PathBuf]) -> Result<Self> {
        let mut manifests = Self::default();
        for path in manifest_input::files(paths)? {
            manifest_input::read(&path)
                .and_then(|bytes| manifests.add(bytes))
                .map_err(|reason| anyhow!("{}: {reason}", manifest_input::display_name(&path)))?;
            ensure!(
                manifests.text.len() <= MAX_TEXT_MIB << 20,
                "the objects are larger than {MAX_TEXT_MIB} MiB: leave out what does not change"
            );
        }
        Ok(manifests)
    }

    fn add(&mut self, bytes: Vec<u8>) -> Result<(), String> {
        for object in ManifestText::decode(bytes).objects()? {
            // A parser's message may quote a Secret.
            let whole = object.parse().map_err(|error| {
                format!(
                    "line {} is not valid YAML or JSON: `sealane validate` has the details",
                    object.locate(error).0
                )
            })?;
            let kind = checked_kind(&whole);
            if kind.and_then(RolloutSupport::of) == Some(RolloutSupport::Since05) {
                self.since_05.push(display_name(&whole));
            }
            let reduced =
                kind.map_or(Some(json!({})), |kind| public_entries(kind, &whole)).map(|mut reduced| {
                    let metadata = &whole["metadata"];
                    reduced["metadata"] =
                        json!({"name": metadata["name"], "namespace": metadata["namespace"]});
                    (reduced["apiVersion"], reduced["kind"]) =
                        (whole["apiVersion"].clone(), whole["kind"].clone());
                    reduced.to_string()
                });
            self.text.extend(["---\n", reduced.as_deref().unwrap_or(object.text()), "\n"]);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    #[test]
    fn files_are_joined_without_secrets() {
        let policy = "kind: AccessPolicy\nmetadata: {name: a}\nspec: {mtls: Strict}";
        let mut manifests = WaitManifests::default();
        for file in [
            format!("apiVersion: v1\nkind: List\nitems:\n- {}", policy.replace('\n', "\n  ")),
            r#"{"kind": "Secret", "metadata": {"name": "b"}, "data": {"tls.crt": "chain", "tls.key": "hidden"}}"#.into(),
            "kind: Secret\ndata: {password: hidden}\n---\nkind: EgressPolicy\n".into(),
        ] {
            manifests.add(file.into_bytes()).unwrap();
        }
        let objects: Vec<Value> = serde_saphyr::from_multiple(&manifests.text).unwrap();
        let names = ["AccessPolicy a", "Secret b", "Secret", "EgressPolicy"];
        assert_eq!(Vec::from_iter(objects.iter().map(display_name)), names);
        assert_eq!([&objects[0]["spec"]["mtls"], &objects[1]["data"]["tls.crt"]], ["Strict", "chain"]);
        assert!(!manifests.text.contains("hidden"), "{}", manifests.text);
        assert_eq!(manifests.since_05, names[..2]);
    }
}
