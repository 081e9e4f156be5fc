//! What is to be done, from what the disk holds and what the Secret records.

use super::federation_secret::UNUSED;
use sealane_core::identity::FederationId;

/// What is on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disk {
    /// Nothing, or what an interrupted founding or joining left: a server's name is written last.
    NoServer,
    /// A server of this federation.
    Server(FederationId),
}

/// Which of the servers this is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// The one that founds.
    First,
    /// Another one.
    Further,
}

/// How the federation begins where no server of it has a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Beginning {
    /// As a new one.
    New,
    /// From a backup that somebody named.
    Backup,
}

/// What is to be done next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Make a federation, then look again.
    Found,
    /// Write the disk's federation into the Secret, then look again.
    Record,
    /// Wait until a federation is recorded.
    Wait,
    /// Join this federation, then look again.
    Join(FederationId),
    /// Restore this federation from the backup, then look again.
    Restore(FederationId),
    /// Nothing: the disk is a server's of the recorded federation.
    GoOn,
}

/// What the Secret says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recorded {
    /// This federation.
    Federation(FederationId),
    /// This federation, whose record was in it and is there no more.
    Lost(FederationId),
    /// That no federation was ever recorded in it.
    Unused,
    /// Nothing: not even that it is new.
    Nothing,
}

/// What the disk and the Secret say forbids to go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    /// The disk is of another federation than the recorded one.
    #[error(
        "this disk belongs to the federation {disk}, but the Secret records the federation {recorded}. If the Secret is \
         right, delete this server's volume: the server then joins again. If the disk is right, somebody replaced the \
         Secret: restore it from its copy"
    )]
    OtherFederation {
        /// The disk's.
        disk: FederationId,
        /// The Secret's.
        recorded: FederationId,
    },
    /// What was recorded is gone.
    #[error(
        "the Secret has lost its content, which was the record of the federation {0}, and this disk is empty. No new \
         federation is created, because that one may still exist. Restore the Secret from its copy, or delete the pod \
         of a server that still has its volume: when it starts again, it writes the record again. Only if that \
         federation is gone for good, delete the Secret and install the chart again"
    )]
    Lost(FederationId),
    /// Nobody knows whether there is a federation.
    #[error(
        "the Secret is empty, but it is not marked as new, and this disk is empty. No federation is created, because \
         there may already be one. If there is, restore the Secret from its copy, or delete the pod of a server that \
         still has its volume: when it starts again, it writes the record again. If there never was a federation, run: \
         kubectl annotate secret NAME {UNUSED}=true"
    )]
    Unknown,
}

/// What is to be done.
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
        // The founding was interrupted before it was recorded, or the Secret was lost. A server that has a disk says what
        // it is of, before another one with an empty disk could found a second federation.
        (Disk::Server(_), Recorded::Unused | Recorded::Nothing) => Ok(Step::Record),
        (Disk::NoServer, Recorded::Federation(recorded)) if restores => Ok(Step::Restore(recorded)),
        (Disk::NoServer, Recorded::Federation(recorded)) => Ok(Step::Join(recorded)),
        (Disk::NoServer, Recorded::Lost(recorded)) => Err(Refusal::Lost(recorded)),
        // Its root's key comes with the Secret's copy.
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
