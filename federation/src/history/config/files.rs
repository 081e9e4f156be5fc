//! The files of the reported changes: `CLUSTER.jsonl` has a header, and one record on each line. It is replaced atomically.

use super::ConfigRecord;
use sealane_core::name::ClusterName;
use sealane_runtime::file::{self, FileAccess};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

const HEADER: &str = "{\"sealane-config-history\":1}\n";
const EXTENSION: &str = "jsonl";
/// Above a cluster's size limit, even if JSON escapes every character.
const MAX_FILE_BYTES: u64 = 32 << 20;

/// The directory of the files. All methods block.
#[derive(Debug)]
pub(crate) struct ConfigFiles(pub(crate) PathBuf);

impl ConfigFiles {
    /// Reads all records. A damaged file is skipped: the other servers and the agent send its records again.
    pub(crate) fn load(&self) -> Vec<ConfigRecord> {
        let paths = fs::read_dir(&self.0).into_iter().flatten().flatten().map(|file| file.path());
        let read_or_skip = |path: PathBuf| {
            read(&path).unwrap_or_else(|error| {
                tracing::warn!(file = %path.display(), %error, "skipped a history file that is damaged or of a newer version");
                Vec::new()
            })
        };
        paths
            .filter(|path| path.extension().is_some_and(|found| found == EXTENSION))
            .flat_map(read_or_skip)
            .collect()
    }

    /// Replaces a cluster's file, or deletes it if there are no records.
    pub(crate) fn save(&self, cluster: &str, records: &[Arc<ConfigRecord>]) -> io::Result<()> {
        let cluster = ClusterName::parse(cluster).map_err(io::Error::other)?;
        let path = self.0.join(format!("{cluster}.{EXTENSION}"));
        if records.is_empty() {
            return if path.exists() { fs::remove_file(path) } else { Ok(()) };
        }
        let mut text = HEADER.as_bytes().to_vec();
        for record in records {
            serde_json::to_writer(&mut text, record.as_ref())?;
            text.push(b'\n');
        }
        fs::create_dir_all(&self.0)?;
        file::write(&path, &text, FileAccess::Private).map_err(io::Error::other)
    }
}

fn read(path: &Path) -> io::Result<Vec<ConfigRecord>> {
    let bytes = file::read(path, MAX_FILE_BYTES).map_err(io::Error::other)?;
    let lines = bytes.strip_prefix(HEADER.as_bytes()).ok_or_else(|| io::Error::other("unknown header"))?;
    Ok(serde_json::Deserializer::from_slice(lines).into_iter().collect::<Result<_, _>>()?)
}
