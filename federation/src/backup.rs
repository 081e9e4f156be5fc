//! Backups: the whole replicated state in one file, signed by the server that writes it.
//!
//! A backup is a [`stream`](sealane_federation_consensus::store::record_stream) that begins with "SLBKUP1
//! ". Its header gives the minimum version that can read it. After the records comes the seal: the signature of everything
//! before it.
//!
//! Invariant: a backup contains no credential of Sealane. The state holds only hashes of join tokens and public keys, and the root key
//! stays with its owners. A backup that no server of the federation signed, or that was modified, is refused as a whole.
//! It does contain the federation-wide routes as users wrote them, and readers may download it.

pub(crate) mod checkpoint;
mod stream_check;

pub use stream_check::BackupChecksumVerifier;

use crate::identity::pki::ServerPki;
use crate::replication::memory_limit;
use crate::replication::state_machine::FederationMachine;
use prost::Message;
use sealane_core::command::COMMAND_VERSION;
use sealane_core::identity::{FederationId, Principal};
use sealane_core::text::one_line;
use sealane_core::time::Millis;
use sealane_federation_consensus::state_machine::{FatalReplicaError, KeyValueRecord, StateMachine};
use sealane_federation_consensus::store::record_stream::{
    RecordStreamDecoder, RecordStreamEncoder, RecordStreamError,
};
use sealane_proto::BACKUP_PURPOSE;
use sealane_proto::store::v1::{BackupHead, BackupSeal};
use sealane_runtime::error_text::describe_io_error;
use sealane_trust::CertificateDer;
use sealane_trust::bundle::{Bundle, BundleError};
use sealane_trust::clock;
use sealane_trust::signed_statement::{SignedStatement, StatementError};
use sealane_trust::tls::TlsIdentity;
use std::io::{self, Read, Write};

/// The magic bytes at the start of a backup in this format version.
pub const BACKUP_MAGIC: &[u8; 8] = b"SLBKUP1\n";
const BACKUP_FORMAT_VERSION: u32 = 1;

/// A complete backup with a verified signature.
#[derive(Debug, Clone)]
pub struct VerifiedBackup {
    /// The replicated state.
    pub(crate) machine: FederationMachine,
    /// The federation's root certificates.
    pub(crate) roots: Vec<CertificateDer<'static>>,
    /// When the backup was taken.
    pub taken: Millis,
}

/// Why a backup cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// Reading failed.
    #[error("cannot read the backup: {}", describe_io_error(.0))]
    Io(io::Error),
    /// The backup is truncated or corrupt.
    #[error("the file is not a complete federation backup ({0}): use another backup")]
    Damaged(&'static str),
    /// A newer build wrote the backup.
    #[error(
        "the backup was made by Sealane {0}, and this version cannot read it: use that version or a newer one"
    )]
    TooNew(String),
    /// The state exceeds this machine's capacity.
    #[error(
        "the backup is larger than the {0} bytes of state that a server on this machine can hold: use a larger machine"
    )]
    TooLarge(u64),
    /// The root certificates are invalid.
    #[error("the root certificates in the backup cannot be used: {0}")]
    Roots(#[from] BundleError),
    /// The signature is invalid.
    #[error("the backup was not made by a server of the federation, or was modified: {0}")]
    BadSignature(#[from] StatementError),
    /// The backup was signed by a member of the federation that is not a server.
    #[error("the backup was not made by a server of the federation: another member signed it")]
    Signer,
    /// The records do not form a valid state.
    #[error("the content of the backup cannot be used: {0}")]
    Content(#[from] FatalReplicaError),
}

impl From<RecordStreamError> for BackupError {
    fn from(flaw: RecordStreamError) -> Self {
        match flaw {
            RecordStreamError::Io(error) => BackupError::Io(error),
            RecordStreamError::Damaged(why) => BackupError::Damaged(why),
        }
    }
}

/// Writes a backup of a state, signed with this server's key.
///
/// # Errors
/// Fails if writing or signing fails.
pub(crate) fn write(
    machine: &FederationMachine,
    pki: &ServerPki,
    created_at: Millis,
    out: impl Write,
) -> io::Result<()> {
    write_signed(machine, vec![pki.lineage.current().to_vec()], &pki.identity, created_at, out)
}

fn write_signed(
    machine: &FederationMachine,
    roots: Vec<Vec<u8>>,
    identity: &TlsIdentity,
    created_at: Millis,
    out: impl Write,
) -> io::Result<()> {
    let head = BackupHead {
        format: BACKUP_FORMAT_VERSION,
        min_version: machine.min_version(),
        taken_ms: created_at.0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        roots,
    };
    let mut out = RecordStreamEncoder::begin(out, BACKUP_MAGIC, &head.encode_to_vec())?;
    for record in machine.records() {
        out.push(&record)?;
    }
    let digest = out.end_records()?;
    let signed = SignedStatement::new(identity, BACKUP_PURPOSE, digest.to_vec()).map_err(io::Error::other)?;
    let chain = signed.chain.iter().map(|certificate| certificate.to_vec()).collect();
    out.chunk(&BackupSeal { signature: signed.signature, chain }.encode_to_vec())?;
    out.finish()
}

impl VerifiedBackup {
    /// The id of the backed-up federation.
    #[must_use]
    pub fn federation(&self) -> FederationId {
        self.machine.state.meta.federation
    }

    /// Reads a whole backup and verifies it before returning any of it.
    ///
    /// # Errors
    /// Fails if the backup is damaged, too new or too large, or no server of its federation signed it.
    pub fn read(input: impl Read) -> Result<Self, BackupError> {
        Self::read_within(input, memory_limit::state_capacity())
    }

    fn read_within(input: impl Read, max: u64) -> Result<Self, BackupError> {
        let mut input = RecordStreamDecoder::begin(input, BACKUP_MAGIC, "the magic bytes are wrong")?;
        let head = decode::<BackupHead>(input.head())?;
        if head.format != BACKUP_FORMAT_VERSION || head.min_version > COMMAND_VERSION {
            // Sanitize the version text, which is not verified yet.
            return Err(BackupError::TooNew(one_line(head.version.chars().take(40).collect())));
        }
        let (mut records, mut size) = (Vec::new(), 0);
        while let Some(record) = input.record()? {
            size += (size_of::<KeyValueRecord>() + record.0.len() + record.1.len()) as u64;
            if size > max {
                return Err(BackupError::TooLarge(max));
            }
            records.push(record);
        }
        let statement = input.digest().to_vec();
        let seal = decode::<BackupSeal>(input.trailer_chunk()?)?;
        input.finish()?;
        let roots = certificates(head.roots);
        if roots.len() > 1 {
            // Reject a backup with several root certificates: the operator has the key of only one. A second root could be
            // an attacker's, and could sign the whole backup.
            return Err(BackupError::Damaged("it has several root certificates"));
        }
        let bundle = Bundle::from_roots(roots.clone())?;
        let signed =
            SignedStatement { statement, signature: seal.signature, chain: certificates(seal.chain) };
        // Accept an expired signer certificate: the server may have been gone for years, and only its identity at backup
        // time matters.
        let signer = signed.verify_expired(&bundle, BACKUP_PURPOSE, clock::now())?;
        if !matches!(signer.spiffe_id.principal(bundle.trust_domain()), Some(Principal::Server(_))) {
            return Err(BackupError::Signer);
        }
        let machine =
            FederationMachine::restore(records.into_iter().map(Ok::<KeyValueRecord, FatalReplicaError>))?;
        if !machine.state.is_founded() {
            return Err(BackupError::Damaged("it contains no federation"));
        }
        Ok(VerifiedBackup { machine, roots, taken: Millis(head.taken_ms) })
    }
}

fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M, BackupError> {
    M::decode(bytes).map_err(|_| BackupError::Damaged("its header or its signature cannot be decoded"))
}

fn certificates(ders: Vec<Vec<u8>>) -> Vec<CertificateDer<'static>> {
    ders.into_iter().map(CertificateDer::from).collect()
}

#[cfg(test)]
mod tests;
