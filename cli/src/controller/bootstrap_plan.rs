//! Decides the next bootstrap action of a server's pod, from its disk and the Secret that records the federation's id and
//! root CA.

use super::federation_secret::UNUSED_ANNOTATION;
use sealane_core::identity::FederationId;

/// The state of the server's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerDiskState {
    /// The disk holds no server: it is empty, or has only leftovers of an interrupted creation or join. A server's identity
    /// file is written last, so leftovers lack it.
    NoServer,
    /// The disk holds a server of the federation with this id.
    Server(FederationId),
}

/// Whether this pod is the first federation server, which creates the federation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerOrdinal {
    /// The first server, which creates the federation.
    First,
    /// Any server other than the first; it never creates the federation.
    Other,
}

/// How the federation starts if no server has state on its disk: as a new one, or from a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BootstrapSource {
    /// Start as a new federation.
    New,
    /// Start from the backup that `--restore` names.
    Backup,
}

/// The next bootstrap action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BootstrapAction {
    /// Create a federation on this server's disk, then decide the next bootstrap action.
    Create,
    /// Record the id and root CA of the federation on this server's disk in the Secret, then decide the next bootstrap
    /// action.
    Record,
    /// Wait until another server has recorded a federation in the Secret.
    Wait,
    /// Join the federation with this id, then decide the next bootstrap action.
    Join(FederationId),
    /// Restore the federation with this id from the backup, then decide the next bootstrap action.
    Restore(FederationId),
    /// No bootstrap action is needed: the disk already holds a server of the federation that the Secret records.
    Ready,
}

/// The state of the Kubernetes Secret that records the federation's id and root CA.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SecretState {
    /// The Secret holds the record (id and root CA) of the federation with this id.
    Federation(FederationId),
    /// The Secret's annotation names this federation, but the federation record (id and root CA) is gone from the Secret's
    /// data.
    Lost(FederationId),
    /// The Secret has the `sealane.dev/unused` annotation, and has never recorded a federation.
    Unused,
    /// The Secret records no federation, but also lacks the `sealane.dev/unused` annotation that marks a new Secret.
    Unmarked,
}

/// Why the state of the disk and the Secret prevents the server from starting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum BootstrapError {
    /// The disk belongs to a different federation than the recorded one.
    #[error(
        "this disk belongs to the federation {disk}, but the Secret records the federation {recorded}. If \
         the Secret is right, delete this server's volume, and the server rejoins. If the disk is right, \
         the Secret was replaced: restore it from your copy"
    )]
    OtherFederation {
        /// The id of the federation that the server's disk belongs to.
        disk: FederationId,
        /// The id of the federation that the Secret records.
        recorded: FederationId,
    },
    /// The Secret has lost its federation record (id and root CA), and this server's disk is empty.
    #[error(
        "the Secret has lost its record of the federation {0}, and this disk is empty. No new federation \
         is created, because that one may still exist. Restore the Secret from your copy, or delete the \
         pod of a server that still has its volume: it rewrites the record when it restarts. Only if that \
         federation is permanently gone, delete the Secret and reinstall the chart"
    )]
    Lost(FederationId),
    /// It is unknown whether a federation exists: the disk and the Secret are both empty, and the Secret is not marked as
    /// new.
    #[error(
        "the Secret is empty but not marked as new, and this disk is empty. No federation is created, \
         because one may already exist. If so, restore the Secret from your copy, or delete the pod of a \
         server that still has its volume: it rewrites the record when it restarts. If there never was a \
         federation, run: kubectl annotate secret NAME {UNUSED_ANNOTATION}=true"
    )]
    Unknown,
}

/// Decides a server's next bootstrap action: create, record, join or restore the federation, wait, or nothing.
pub(super) fn decide(
    disk: ServerDiskState,
    recorded: SecretState,
    ordinal: ServerOrdinal,
    bootstrap_source: BootstrapSource,
) -> Result<BootstrapAction, BootstrapError> {
    let restores = ordinal == ServerOrdinal::First && bootstrap_source == BootstrapSource::Backup;
    match (disk, recorded) {
        (ServerDiskState::Server(disk), SecretState::Federation(recorded)) if disk == recorded => {
            Ok(BootstrapAction::Ready)
        }
        (ServerDiskState::Server(disk), SecretState::Lost(recorded)) if disk == recorded => {
            Ok(BootstrapAction::Record)
        }
        (ServerDiskState::Server(disk), SecretState::Federation(recorded) | SecretState::Lost(recorded)) => {
            Err(BootstrapError::OtherFederation { disk, recorded })
        }
        // The federation's creation was interrupted before it was recorded, or the Secret was lost. Record this disk's
        // federation now, before a server with an empty disk can create a second federation.
        (ServerDiskState::Server(_), SecretState::Unused | SecretState::Unmarked) => {
            Ok(BootstrapAction::Record)
        }
        (ServerDiskState::NoServer, SecretState::Federation(recorded)) if restores => {
            Ok(BootstrapAction::Restore(recorded))
        }
        (ServerDiskState::NoServer, SecretState::Federation(recorded)) => Ok(BootstrapAction::Join(recorded)),
        (ServerDiskState::NoServer, SecretState::Lost(recorded)) => Err(BootstrapError::Lost(recorded)),
        // Wait: restoring the backup needs the root key, which arrives when the operator restores the Secret from a copy.
        (ServerDiskState::NoServer, SecretState::Unused | SecretState::Unmarked) if restores => {
            Ok(BootstrapAction::Wait)
        }
        (ServerDiskState::NoServer, SecretState::Unused) if ordinal == ServerOrdinal::First => {
            Ok(BootstrapAction::Create)
        }
        (ServerDiskState::NoServer, SecretState::Unmarked) if ordinal == ServerOrdinal::First => {
            Err(BootstrapError::Unknown)
        }
        (ServerDiskState::NoServer, SecretState::Unused | SecretState::Unmarked) => Ok(BootstrapAction::Wait),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_first_server_creates_and_only_with_an_unused_secret() {
        let (one, other) = (FederationId([1; 16]), FederationId([2; 16]));
        let ordinals = [ServerOrdinal::First, ServerOrdinal::Other];
        let empty = |recorded| {
            ordinals.map(|ordinal| decide(ServerDiskState::NoServer, recorded, ordinal, BootstrapSource::New))
        };
        assert_eq!(empty(SecretState::Unused), [Ok(BootstrapAction::Create), Ok(BootstrapAction::Wait)]);
        assert_eq!(empty(SecretState::Unmarked), [Err(BootstrapError::Unknown), Ok(BootstrapAction::Wait)]);
        assert_eq!(empty(SecretState::Lost(one)), [Err(BootstrapError::Lost(one)); 2]);
        assert_eq!(empty(SecretState::Federation(one)), [Ok(BootstrapAction::Join(one)); 2]);
        for ordinal in ordinals {
            let of_one =
                |recorded| decide(ServerDiskState::Server(one), recorded, ordinal, BootstrapSource::New);
            assert_eq!(of_one(SecretState::Federation(one)), Ok(BootstrapAction::Ready));
            for recorded in [SecretState::Lost(one), SecretState::Unused, SecretState::Unmarked] {
                assert_eq!(of_one(recorded), Ok(BootstrapAction::Record));
            }
            for recorded in [SecretState::Lost(other), SecretState::Federation(other)] {
                let refusal = BootstrapError::OtherFederation { disk: one, recorded: other };
                assert_eq!(of_one(recorded), Err(refusal));
            }
        }
    }

    #[test]
    fn a_backup_is_restored_by_the_first_server_once_its_root_key_is_there() {
        let one = FederationId([1; 16]);
        let empty = |recorded| {
            [ServerOrdinal::First, ServerOrdinal::Other]
                .map(|ordinal| decide(ServerDiskState::NoServer, recorded, ordinal, BootstrapSource::Backup))
        };
        assert_eq!(
            empty(SecretState::Federation(one)),
            [Ok(BootstrapAction::Restore(one)), Ok(BootstrapAction::Join(one))]
        );
        assert_eq!(empty(SecretState::Unused), [Ok(BootstrapAction::Wait), Ok(BootstrapAction::Wait)]);
        assert_eq!(empty(SecretState::Unmarked), [Ok(BootstrapAction::Wait), Ok(BootstrapAction::Wait)]);
        assert_eq!(empty(SecretState::Lost(one)), [Err(BootstrapError::Lost(one)); 2]);
        let decision = decide(
            ServerDiskState::Server(one),
            SecretState::Federation(one),
            ServerOrdinal::First,
            BootstrapSource::Backup,
        );
        assert_eq!(decision, Ok(BootstrapAction::Ready), "a disk knows more than a backup");
    }
}
