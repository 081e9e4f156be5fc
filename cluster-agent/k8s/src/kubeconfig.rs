//! Finds and reads kubeconfigs as kubectl does. It reads them, and the certificates and keys that they refer to, in any [supported encoding](encoding).

use data_encoding::BASE64;
use kube::config::{AuthInfo, Cluster, Kubeconfig, KubeconfigError};
use sealane_core::text::encoding;
use sealane_runtime::file;
use sealane_trust::pem;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fmt, io};
use zeroize::Zeroizing;

/// The files that make up a kubeconfig.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KubeconfigFiles {
    /// The file of `--kubeconfig`.
    Flag(PathBuf),
    /// The files that `KUBECONFIG` lists.
    Variable(Vec<PathBuf>),
    /// `~/.kube/config`.
    Home(PathBuf),
}

impl KubeconfigFiles {
    /// The files that kubectl reads, with or without `--kubeconfig`.
    #[must_use]
    pub fn find(flag: Option<PathBuf>) -> Self {
        Self::select(flag, &std::env::var_os("KUBECONFIG").unwrap_or_default())
    }

    fn select(flag: Option<PathBuf>, variable: &OsStr) -> Self {
        let listed =
            Vec::from_iter(std::env::split_paths(variable).filter(|path| !path.as_os_str().is_empty()));
        match flag {
            Some(path) => Self::Flag(path),
            None if listed.is_empty() => {
                Self::Home(std::env::home_dir().unwrap_or_default().join(".kube/config"))
            }
            None => Self::Variable(listed),
        }
    }

    /// The files, in the order of their precedence.
    #[must_use]
    pub fn paths(&self) -> &[PathBuf] {
        match self {
            Self::Flag(path) | Self::Home(path) => std::slice::from_ref(path),
            Self::Variable(paths) => paths,
        }
    }

    /// Merges the files. The first that has a name, or a current context, wins. Missing files are skipped, unless all are missing.
    ///
    /// # Errors
    /// Returns the file that cannot be used, and why.
    pub fn read(&self) -> Result<Kubeconfig, (KubeconfigFiles, KubeconfigError)> {
        let has_any = self.paths().iter().any(|path| path.exists());
        let mut merged = Kubeconfig::default();
        for path in self.paths().iter().filter(|path| !has_any || path.exists()) {
            let blame = |error| match self {
                Self::Variable(_) => (Self::Variable(vec![path.clone()]), error),
                one => (one.clone(), error),
            };
            let mut next = read(path).map_err(blame)?.config;
            // kubectl writes an empty current context into a file that has none.
            next.current_context.take_if(|context| context.is_empty());
            merged = merged.merge(next).map_err(blame)?;
        }
        Ok(merged)
    }
}

impl fmt::Display for KubeconfigFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let paths = Vec::from_iter(self.paths().iter().map(|path| path.to_string_lossy())).join(":");
        match self {
            Self::Flag(_) => write!(f, "--kubeconfig {paths}"),
            Self::Variable(_) => write!(f, "the kubeconfig {paths} (from KUBECONFIG)"),
            Self::Home(_) => write!(f, "the kubeconfig {paths}"),
        }
    }
}

/// A kubeconfig with absolute paths, whose certificates and keys are plain UTF-8.
#[derive(Debug)]
pub struct DecodedKubeconfig {
    /// The parsed kubeconfig.
    pub config: Kubeconfig,
    /// Whether kubectl and Helm can use the original kubeconfig file, without a conversion to UTF-8.
    pub is_readable_by_kubectl: bool,
}

/// Reads a kubeconfig. It may be a pipe.
///
/// # Errors
/// Fails if the file cannot be read or is not a kubeconfig.
pub fn read(path: &Path) -> Result<DecodedKubeconfig, KubeconfigError> {
    let unreadable = |error| KubeconfigError::ReadConfig(error, path.to_owned());
    let bytes = Zeroizing::new(std::fs::read(path).map_err(unreadable)?);
    let text = encoding::decode_strict(&bytes).map_err(|error| unreadable(io::Error::other(error)))?;
    let mut config = Kubeconfig::from_yaml(&Zeroizing::new(text))?;
    let absolute = std::path::absolute(path).map_err(unreadable)?;
    let directory = file::parent(&absolute);
    let mut converted = false;
    for cluster in config.clusters.iter_mut().filter_map(|named| named.cluster.as_mut()) {
        converted |= normalize_cluster(cluster, directory);
    }
    for user in config.auth_infos.iter_mut().filter_map(|named| named.auth_info.as_mut()) {
        converted |= normalize_user(user, directory);
    }
    // kubectl can read a non-UTF-8 kubeconfig only if it starts with a byte-order mark, by which its YAML parser detects the
    // encoding. Its PEM parser does no such detection.
    let has_bom = Zeroizing::new(encoding::transcode(&bytes)).starts_with(encoding::BOM);
    let is_readable_by_kubectl = !converted && (has_bom || encoding::is_plain_utf8(&bytes));
    Ok(DecodedKubeconfig { config, is_readable_by_kubectl })
}

/// Resolves a kubeconfig cluster's paths and converts its certificate to UTF-8. Returns whether a conversion was needed.
fn normalize_cluster(cluster: &mut Cluster, directory: &Path) -> bool {
    resolve(&mut cluster.certificate_authority, directory);
    convert_pem(&mut cluster.certificate_authority_data, &mut cluster.certificate_authority)
}

/// Resolves a kubeconfig user's paths and converts its certificate and key to UTF-8. Returns whether a conversion was
/// needed.
fn normalize_user(user: &mut AuthInfo, directory: &Path) -> bool {
    for path in [&mut user.client_certificate, &mut user.client_key, &mut user.token_file] {
        resolve(path, directory);
    }
    // Resolve the credential plugin's command as a path only if it contains a slash. Otherwise it is looked up in PATH.
    if let Some(exec) = &mut user.exec
        && exec.command.as_ref().is_some_and(|command| command.contains('/'))
    {
        resolve(&mut exec.command, directory);
    }
    // Read the client key through serde: the kube crate exposes this secret field in no other way.
    let key = serde_json::to_value(&*user).ok();
    let mut key = key.and_then(|user| Some(user.get("client-key-data")?.as_str()?.to_owned()));
    let key_converted = convert_pem(&mut key, &mut user.client_key);
    if key_converted {
        user.client_key_data = key.map(Into::into);
    }
    convert_pem(&mut user.client_certificate_data, &mut user.client_certificate) || key_converted
}

/// Resolves a path in a kubeconfig relative to the kubeconfig's directory.
fn resolve(path: &mut Option<String>, directory: &Path) {
    if let Some(path) = path.as_mut().filter(|path| !path.is_empty()) {
        *path = directory.join(&*path).to_string_lossy().into_owned();
    }
}

/// Embeds a PEM text as UTF-8 if it is in another encoding, and returns whether it did. An unreadable one is left alone: the
/// client reports it if the context needs it.
fn convert_pem(data: &mut Option<String>, path: &mut Option<String>) -> bool {
    let bytes = match (&*data, &*path) {
        (Some(data), _) => BASE64.decode(data.as_bytes()).ok(),
        (None, Some(path)) => file::read(Path::new(path), pem::MAX_PEM as u64).ok(),
        (None, None) => None,
    };
    let Some(bytes) = bytes.map(Zeroizing::new).filter(|bytes| !encoding::is_plain_utf8(bytes)) else {
        return false;
    };
    (*data, *path) = (Some(BASE64.encode(Zeroizing::new(encoding::decode(&bytes)).as_bytes())), None);
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const CONFIG: &str = "clusters:\r
- {name: c, cluster: {server: 'https://127.0.0.1:1', certificate-authority: ca.crt}}\r
users:\r
- {name: u, user: {tokenFile: token, client-key-data: KEY, exec: {command: bin/login}}}\r
- {name: v, user: {exec: {command: aws}}}\r
";

    fn utf16(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn a_kubeconfig_and_its_pem_files_are_decoded() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let read = |config: &[u8], ca: &[u8]| {
            std::fs::write(path("config"), config).unwrap();
            std::fs::write(path("ca.crt"), ca).unwrap();
            let DecodedKubeconfig { config, is_readable_by_kubectl } = read(&path("config")).unwrap();
            (serde_json::to_value(config).unwrap(), is_readable_by_kubectl)
        };
        let with_key = |key: &str| CONFIG.replace("KEY", &BASE64.encode(key.as_bytes()));
        let text = with_key("key\n");

        let (plain, is_readable) = read(text.as_bytes(), b"ca\r\n");
        assert!(is_readable);
        assert_eq!(plain["clusters"][0]["cluster"]["certificate-authority"], json!(path("ca.crt")));
        let users = &plain["users"];
        assert_eq!(users[0]["user"]["tokenFile"], json!(path("token")));
        assert_eq!(users[0]["user"]["exec"]["command"], json!(path("bin/login")));
        assert_eq!(users[1]["user"]["exec"]["command"], "aws");

        assert_eq!(read(&utf16(&format!("\u{feff}{text}")), b"ca\n"), (plain.clone(), true));
        assert_eq!(read(&utf16(&text), b"ca\n"), (plain.clone(), false));
        assert_eq!(read(with_key("\u{feff}key\r\n").as_bytes(), b"ca\n"), (plain, false));
        let (embedded, is_readable) = read(text.as_bytes(), &utf16("\u{feff}ca\r\n"));
        let cluster =
            json!({"server": "https://127.0.0.1:1", "certificate-authority-data": BASE64.encode(b"ca\n")});
        assert_eq!((&embedded["clusters"][0]["cluster"], is_readable), (&cluster, false));
    }

    #[test]
    fn a_truncated_utf16_file_is_an_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, b"\xff\xfea\0:").unwrap();
        let error = super::super::error_text::describe_kubeconfig_error(&read(file.path()).unwrap_err());
        assert!(error.starts_with("line 1 is neither UTF-8 nor UTF-16"), "{error}");
    }

    #[test]
    fn files_are_selected_and_merged_as_kubectl_does() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, text).unwrap();
            path.display().to_string()
        };
        let config = |current: &str, context: &str, server: &str| {
            let contexts = format!("contexts: [{{name: {context}, context: {{cluster: shared}}}}]");
            format!(
                "current-context: '{current}'\n{contexts}\nclusters: [{{name: shared, cluster: {{server: '{server}'}}}}]"
            )
        };
        let (east, west) =
            (file("east", &config("", "east", "first")), file("west", &config("west", "west", "second")));
        let read = |variable: &str| KubeconfigFiles::select(None, OsStr::new(variable)).read();

        let merged = read(&format!(":/missing:{}:{east}:{west}:{east}", file("empty", ""))).unwrap();
        assert_eq!(Vec::from_iter(merged.contexts.iter().map(|it| it.name.as_str())), ["east", "west"]);
        assert_eq!(merged.current_context.as_deref(), Some("west"));
        assert_eq!(merged.clusters[0].cluster.as_ref().unwrap().server.as_deref(), Some("first"));

        let damaged = file("damaged", "contexts: 7");
        assert_eq!(read(&format!("{east}:{damaged}")).unwrap_err().0.paths(), [PathBuf::from(damaged)]);
        assert!(matches!(read("/missing:/gone"), Err((_, KubeconfigError::ReadConfig(..)))));
        assert_eq!(
            KubeconfigFiles::select(Some("given".into()), OsStr::new(&east)).to_string(),
            "--kubeconfig given"
        );
        assert!(KubeconfigFiles::select(None, OsStr::new("")).paths()[0].ends_with(".kube/config"));
    }
}
