//! The view's snapshot on disk: a format line, a line with the SHA-256 of the rest, and the body. An unchanged view stays
//! valid at later revisions. A side file records the latest such revision, together with the checksum of the snapshot it
//! applies to.

use super::{CachedView, ViewOrigin, journal, key_of};
use prost::Message;
use sealane_core::identity::FederationId;
use sealane_core::time::Revision;
use sealane_core::view::ViewItem;
use sealane_proto::convert::field;
use sealane_proto::federation::v1::SignedCheckpoint;
use sealane_proto::types::v1 as types;
use sealane_proto::{InvalidMessage, Wire};
use sealane_runtime::file::{self, FileAccess, FileError};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FORMAT_HEADER: &[u8] = b"sealane-view 1\n";
const MAX_SNAPSHOT_BYTES: u64 = 1024 * 1024 * 1024;
/// The size limit of the file that records a snapshot's latest valid revision. It has one line with a checksum and a
/// revision.
const MAX_REVISION_FILE_BYTES: u64 = 256;
const CHECKSUM_HEX_LEN: usize = 64;

/// The protobuf body of the snapshot file that stores the agent's cached view.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ViewSnapshotFile {
    /// The federation ID.
    #[prost(bytes = "vec", tag = "1")]
    pub federation: Vec<u8>,
    /// The revision of the saved view.
    #[prost(message, optional, tag = "2")]
    pub revision: Option<types::Revision>,
    /// The view's scope: opaque bytes from the server, part of the token that resumes the view stream.
    #[prost(bytes = "vec", tag = "3")]
    pub scope: Vec<u8>,
    /// The items of the saved view.
    #[prost(message, repeated, tag = "4")]
    pub items: Vec<types::ViewItem>,
    /// The revision at which the view's content last changed, if that is earlier than the saved view's revision.
    #[prost(message, optional, tag = "5")]
    pub changed: Option<types::Revision>,
    /// The latest membership checkpoint: a signed record of the federation's members.
    #[prost(message, optional, tag = "10")]
    pub checkpoint: Option<SignedCheckpoint>,
}

/// The view could not be saved or loaded.
#[derive(Debug, thiserror::Error)]
pub enum ViewFileError {
    /// The view file could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The file is corrupt. It can be deleted, since the servers resend the view.
    #[error("{path} is damaged ({reason})", path = .path.display())]
    Damaged {
        /// The path of the damaged view file.
        path: PathBuf,
        /// Why the file is corrupt.
        reason: ViewFileDamage,
    },
    /// The view belongs to another federation.
    #[error("{path} holds the view of another federation", path = .0.display())]
    WrongFederation(PathBuf),
}

/// What is wrong with the content of a view file.
#[derive(Debug, thiserror::Error)]
pub enum ViewFileDamage {
    /// The header is missing.
    #[error("it has an unknown format")]
    UnknownFormat,
    /// The file ends inside its checksum.
    #[error("it is truncated")]
    Truncated,
    /// The body is not what was written.
    #[error("its checksum does not match")]
    ChecksumMismatch,
    /// The body is not a protobuf message.
    #[error(transparent)]
    Decode(#[from] prost::DecodeError),
    /// The message has an invalid field.
    #[error(transparent)]
    Invalid(#[from] InvalidMessage),
}

/// Saves a snapshot of the view.
///
/// # Errors
/// Fails if the file cannot be written. The previous snapshot then stays.
pub fn save(path: &Path, federation: FederationId, cached_view: &CachedView) -> Result<(), ViewFileError> {
    let body = ViewSnapshotFile {
        federation: federation.0.to_vec(),
        revision: Some(cached_view.revision.to_wire()),
        scope: cached_view.scope.clone(),
        items: field::to_list(cached_view.items.values()),
        changed: (cached_view.changed != cached_view.revision).then(|| cached_view.changed.to_wire()),
        checkpoint: cached_view.checkpoint.as_deref().cloned(),
    }
    .encode_to_vec();
    let check = data_encoding::HEXLOWER.encode(&sealane_trust::sha256(&body));
    let text = [FORMAT_HEADER, check.as_bytes(), b"\n", &body].concat();
    file::write(path, &text, FileAccess::Private)?;
    journal::remove_log(path);
    Ok(())
}

/// Reads the checksum from the header of the view's snapshot file.
///
/// # Errors
/// Fails if there is no snapshot.
pub(super) fn checksum_of(path: &Path) -> Result<Vec<u8>, FileError> {
    let mut head = [0; FORMAT_HEADER.len() + CHECKSUM_HEX_LEN];
    let read = File::open(path).and_then(|mut file| file.read_exact(&mut head));
    read.map_err(|source| FileError::Io { what: "read", path: path.to_owned(), source })?;
    Ok(head[FORMAT_HEADER.len()..].to_vec())
}

/// Records in a side file that the view's last snapshot is still valid at revision `seen`. The snapshot's change log must be
/// empty.
///
/// # Errors
/// Fails if there is no snapshot or the side file cannot be written. The previous side file then stays.
pub fn advance_revision(path: &Path, seen: Revision) -> Result<(), ViewFileError> {
    let line = [&checksum_of(path)?[..], format!(" {seen}\n").as_bytes()].concat();
    Ok(file::write(&revision_path(path), &line, FileAccess::Private)?)
}

/// Reads from the side file the latest revision at which the view snapshot with this checksum is still valid; `None` if the
/// side file is unreadable or for another snapshot.
fn advanced_revision(path: &Path, checksum: &[u8]) -> Option<Revision> {
    let text = String::from_utf8(file::read(&revision_path(path), MAX_REVISION_FILE_BYTES).ok()?).ok()?;
    let (about, seen) = text.trim_end().split_once(' ')?;
    (about.as_bytes() == checksum).then(|| seen.parse().ok())?
}

fn revision_path(view: &Path) -> PathBuf {
    view.with_extension("seen")
}

/// Loads the saved view; `None` if there is none.
///
/// # Errors
/// Fails if the file is unreadable, corrupt, or belongs to another federation.
pub fn load(path: &Path, federation: FederationId) -> Result<Option<CachedView>, ViewFileError> {
    let Some(bytes) = file::read_if_exists(path, MAX_SNAPSHOT_BYTES)? else { return Ok(None) };
    let damaged = |reason: ViewFileDamage| ViewFileError::Damaged { path: path.to_owned(), reason };
    let rest = bytes.strip_prefix(FORMAT_HEADER).ok_or_else(|| damaged(ViewFileDamage::UnknownFormat))?;
    let (check, body) =
        rest.split_at_checked(CHECKSUM_HEX_LEN + 1).ok_or_else(|| damaged(ViewFileDamage::Truncated))?;
    let sum = data_encoding::HEXLOWER.encode(&sealane_trust::sha256(body));
    if check != [sum.as_bytes(), b"\n"].concat() {
        return Err(damaged(ViewFileDamage::ChecksumMismatch));
    }
    let snapshot = ViewSnapshotFile::decode(body).map_err(|e| damaged(e.into()))?;
    if snapshot.federation != federation.0 {
        return Err(ViewFileError::WrongFederation(path.to_owned()));
    }
    let mut cached_view = from_snapshot(snapshot).map_err(|e| damaged(e.into()))?;
    cached_view.revision =
        cached_view.revision.max(advanced_revision(path, sum.as_bytes()).unwrap_or(cached_view.revision));
    journal::replay(path, sum.as_bytes(), &mut cached_view);
    Ok(Some(cached_view))
}

fn from_snapshot(snapshot: ViewSnapshotFile) -> Result<CachedView, InvalidMessage> {
    let revision: Revision = field::required(snapshot.revision, "revision")?;
    let items: Vec<ViewItem> = field::list(snapshot.items, "items")?;
    let items = items.into_iter().map(|item| (key_of(&item), item)).collect();
    let changed: Option<Revision> = field::optional(snapshot.changed, "changed")?;
    let changed = changed.unwrap_or(revision);
    Ok(CachedView {
        origin: ViewOrigin::Disk,
        revision,
        changed,
        scope: snapshot.scope,
        items,
        checkpoint: snapshot.checkpoint.map(Arc::new),
    })
}
