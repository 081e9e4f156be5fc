//! Decides the next bootstrap action, from the disk and the Secret.

use super::federation_secret::UNUSED;
use sealane_core::identity::FederationId;

/// The state of the server's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disk {
    /// Empty, or left by an interrupted creation or join: a server's identity is written last.
    NoServer,
    /// The disk holds a server of the federation with this id.
    Server(FederationId),
}

/// Whether this is the first server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// The first server, which creates the federation.
    First,
    /// Any other server.
    Further,
}

/// How the federation starts if no server has a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Beginning {
    /// As a new federation.
    New,
    /// From the backup of `--restore`.
    Backup,
}

/// The next bootstrap action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Create a federation, then decide again.
    Found,
    /// Write the disk's federation into the Secret, then decide again.
    Record,
    /// Wait until the Secret records a federation.
    Wait,
    /// Join this federation, then decide again.
    Join(FederationId),
    /// Restore this federation from the backup, then decide again.
    Restore(FederationId),
    /// Nothing to do: the disk belongs to a server of the recorded federation.
    GoOn,
}

/// What the Secret records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recorded {
    /// It records this federation.
    Federation(FederationId),
    /// It recorded this federation, but the record is gone.
    Lost(FederationId),
    /// It is marked as never used.
    Unused,
    /// It is empty, and not marked as new.
    Nothing,
}

/// Why the disk and the Secret forbid starting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    /// The disk belongs to a different federation than the recorded one.
    #[error(
        "this disk belongs to the federation {disk}, but the Secret records the federation {recorded}. If \
         the Secret is right, delete this server's volume, and the server rejoins. If the disk is right, \
         the Secret was replaced: restore it from your copy"
    )]
    OtherFederation {
        /// The disk's federation.
        disk: FederationId,
        /// The Secret's federation.
        recorded: FederationId,
    },
    /// The Secret has lost its record.
    #[error(
        "the Secret has lost its record of the federation {0}, and this disk is empty. No new federation \
         is created, because that one may still exist. Restore the Secret from your copy, or delete the \
         pod of a server that still has its volume: it rewrites the record when it restarts. Only if that \
         federation is permanently gone, delete the Secret and reinstall the chart"
    )]
    Lost(FederationId),
    /// It is unknown whether a federation exists.
    #[error(
        "the Secret is empty but not marked as new, and this disk is empty. No federation is created, \
         because one may already exist. If so, restore the Secret from your copy, or delete the pod of a \
         server that still has its volume: it rewrites the record when it restarts. If there never was a \
         federation, run: kubectl annotate secret NAME {UNUSED}=true"
    )]
    Unknown,
}

/// Decides the next action.
pub(super) fn decide(
    disk: Disk,
    recorded: Recorded,
    place: Place,
    beginning: Beginning,
) -> Result<Step, Refusal> {
    let restores = place == Place::First && beginning == Beginning::Backup;
    match (disk, recorded) {
        (Disk::Server(disk), Recorded::Federation(recorded)) if disk == recorded => Ok(Step::GoOn),
        (Disk::Server(disk), Recorded::Lost(recorded)) if disk == recorded => Ok(Step::Record),
        (Disk::Server(disk), Recorded::Federation(recorded) | Recorded::Lost(recorded)) => {
            Err(Refusal::OtherFederation { disk, recorded })
        }
        // The creation was interrupted before it was recorded, or the Secret was lost. A server with a disk records its
        // federation before one with an empty disk can create a second.
        (Disk::Server(_), Recorded::Unused | Recorded::Nothing) => Ok(Step::Record),
        (Disk::NoServer, Recorded::Federation(recorded)) if restores => Ok(Step::Restore(recorded)),
        (Disk::NoServer, Recorded::Federation(recorded)) => Ok(Step::Join(recorded)),
        (Disk::NoServer, Recorded::Lost(recorded)) => Err(Refusal::Lost(recorded)),
        // The root key arrives when the Secret is restored from its copy.
        (Disk::NoServer, Recorded::Unused | Recorded::Nothing) if restores => Ok(Step::Wait),
        (Disk::NoServer, Recorded::Unused) if place == Place::First => Ok(Step::Found),
        (Disk::NoServer, Recorded::Nothing) if place == Place::First => Err(Refusal::Unknown),
        (Disk::NoServer, Recorded::Unused | Recorded::Nothing) => Ok(Step::Wait),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_founds_and_only_where_nothing_was_ever_recorded() {
        let (one, other) = (FederationId([1; 16]), FederationId([2; 16]));
        let places = [Place::First, Place::Further];
        let empty = |recorded| places.map(|place| decide(Disk::NoServer, recorded, place, Beginning::New));
        assert_eq!(empty(Recorded::Unused), [Ok(Step::Found), Ok(Step::Wait)]);
        assert_eq!(empty(Recorded::Nothing), [Err(Refusal::Unknown), Ok(Step::Wait)]);
        assert_eq!(empty(Recorded::Lost(one)), [Err(Refusal::Lost(one)); 2]);
        assert_eq!(empty(Recorded::Federation(one)), [Ok(Step::Join(one)); 2]);
        for place in places {
            let of_one = |recorded| decide(Disk::Server(one), recorded, place, Beginning::New);
            assert_eq!(of_one(Recorded::Federation(one)), Ok(Step::GoOn));
            for recorded in [Recorded::Lost(one), Recorded::Unused, Recorded::Nothing] {
                assert_eq!(of_one(recorded), Ok(Step::Record));
            }
            for recorded in [Recorded::Lost(other), Recorded::Federation(other)] {
                let refusal = Refusal::OtherFederation { disk: one, recorded: other };
                assert_eq!(of_one(recorded), Err(refusal));
            }
        }
    }

    #[test]
    fn a_backup_is_restored_by_the_first_server_once_its_root_key_is_there() {
        let one = FederationId([1; 16]);
        let empty = |recorded| {
            [Place::First, Place::Further]
                .map(|place| decide(Disk::NoServer, recorded, place, Beginning::Backup))
        };
        assert_eq!(empty(Recorded::Federation(one)), [Ok(Step::Restore(one)), Ok(Step::Join(one))]);
        assert_eq!(empty(Recorded::Unused), [Ok(Step::Wait), Ok(Step::Wait)]);
        assert_eq!(empty(Recorded::Nothing), [Ok(Step::Wait), Ok(Step::Wait)]);
        assert_eq!(empty(Recorded::Lost(one)), [Err(Refusal::Lost(one)); 2]);
        let kept = decide(Disk::Server(one), Recorded::Federation(one), Place::First, Beginning::Backup);
        assert_eq!(kept, Ok(Step::GoOn), "a disk knows more than a backup");
    }
}
