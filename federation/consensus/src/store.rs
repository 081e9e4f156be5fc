//! A server's disk storage: the marker, the log, snapshot files, and the restart image.
//!
//! The durability contract:
//!
//! - [`log`] is the source of durability. A synced write is on the disk, and everything acknowledged to a client was
//!   synced on a majority. Damage is refused, never repaired by dropping data.
//! - [`snapshot`] files cover the log below its first entry: checksummed, synced, verified before use, two kept.
//! - [`image`] is sled, a restart image: it saves a restart from reading a snapshot and may be deleted at any time. It
//!   is never synced for its own sake, and never trusted beyond the log's end.
//! - [`marker`] identifies the server that owns the directory.
//!
//! ```text
//! <dir>/marker  lock  log/<first frame>.wal  snapshots/<index>-<term>.snap  state/
//! ```

pub(crate) mod durable;
pub mod image;
pub mod log;
pub mod marker;
pub mod record_stream;
pub mod snapshot;
