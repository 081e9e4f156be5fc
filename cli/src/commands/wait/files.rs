//! Joins the files of `sealane wait -f` into one text for the servers.
//!
//! Invariant: of an object that the servers do not check, only its kind and name leave this machine. Of a Secret, also its certificate.

use crate::manifest_input;
use anyhow::{Result, anyhow, ensure};
use sealane_agent::validate::{ManifestText, misspelled_type};
use sealane_agent_model::index::FieldError;
use sealane_api::rollout_kinds::{RolloutSupport, checked_kind, display_name, public_entries};
use sealane_client::exit::CommandFailure;
use sealane_core::text::one_line;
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

/// Why the command cannot wait for a file.
#[derive(Debug)]
enum FileError {
    /// The file cannot be read or parsed.
    Unreadable(String),
    /// An object has a misspelled `apiVersion` or `kind`. The servers would skip it, although no cluster has it.
    MisspelledType { line: usize, object: String, error: FieldError },
}

impl FileError {
    fn in_file(self, file: &str) -> anyhow::Error {
        match self {
            Self::Unreadable(reason) => anyhow!("{file}: {reason}"),
            Self::MisspelledType { line, object, error: FieldError { field, reason, .. } } => {
                CommandFailure::Refused(one_line(format!("{file}:{line}: {object}: {field}: {reason}")))
                    .into()
            }
        }
    }
}

impl WaitManifests {
    /// Reads files, folders and standard input.
    pub(crate) fn read(paths: &[PathBuf]) -> Result<Self> {
        let mut manifests = Self::default();
        for path in manifest_input::files(paths)? {
            manifest_input::read(&path)
                .map_err(FileError::Unreadable)
                .and_then(|bytes| manifests.add(bytes))
                .map_err(|error| error.in_file(&manifest_input::display_name(&path)))?;
            ensure!(
                manifests.text.len() <= MAX_TEXT_MIB << 20,
                "the objects are larger than {MAX_TEXT_MIB} MiB: leave out what does not change"
            );
        }
        Ok(manifests)
    }

    fn add(&mut self, bytes: Vec<u8>) -> Result<(), FileError> {
        for object in ManifestText::decode(bytes).objects().map_err(FileError::Unreadable)? {
            // A parser's message may quote a Secret.
            let whole = object.parse().map_err(|error| {
                FileError::Unreadable(format!(
                    "line {} is not valid YAML or JSON: `sealane validate` has the details",
                    object.locate(error).0
                ))
            })?;
            let kind = checked_kind(&whole);
            if kind.is_none()
                && let Some(error) = misspelled_type(&whole)
            {
                let (line, error) = object.locate(error);
                return Err(FileError::MisspelledType { line, object: display_name(&whole), error });
            }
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

    fn add_object(api_version: &str, kind: &str) -> Result<()> {
        let text = format!("apiVersion: {api_version}\nkind: {kind}\nmetadata: {{name: a}}\n");
        WaitManifests::default().add(text.into_bytes()).map_err(|error| error.in_file("a.yaml"))
    }

    #[test]
    fn misspelled_api_version_or_kind_is_refused() {
        for (api_version, kind, line, field) in [
            ("sealane.io/v1alpha1", "EgressPolicy", 1, "apiVersion"),
            ("selane.dev/v1alpha1", "AccessPolicy", 1, "apiVersion"),
            ("networking.k8s.io/v1", "HTTPRoute", 1, "apiVersion"),
            ("multicluster.k8s.io/v1beta1", "ServiceExport", 1, "apiVersion"),
            ("gateway.networking.k8s.io/v1", "TrafficPolicy", 1, "apiVersion"),
            ("gateway.networking.k8s.io/v1", "HttpRoute", 2, "kind"),
            ("sealane.dev/v1alpha1", "EgresPolicy", 2, "kind"),
        ] {
            let error = add_object(api_version, kind).unwrap_err();
            let expected = format!("a.yaml:{line}: {kind} a: {field}: ");
            assert!(
                matches!(error.downcast_ref(), Some(CommandFailure::Refused(it)) if it.starts_with(&expected)),
                "{error}"
            );
        }
    }

    #[test]
    fn objects_of_other_projects_and_unchecked_kinds_are_accepted() {
        for (api_version, kind) in [
            ("networking.istio.io/v1", "Gateway"),
            ("net.gke.io/v1", "ServiceExport"),
            ("keyvault.azure.upbound.io/v1beta1", "AccessPolicy"),
            ("egress.example.com/v1", "EgressPolicy"),
            ("gateway.networking.k8s.io/v1alpha2", "UDPRoute"),
            ("sealane.dev/v1alpha1", "Admission"),
            ("apps/v1", "Deployment"),
            ("v1", "ServiceAccount"),
            ("v1", "Service"),
            ("v1", "Secret"),
            ("v1", "ConfigMap"),
        ] {
            add_object(api_version, kind).unwrap();
        }
    }
}
