//! Allocates virtual IP addresses to this cluster's imports.
//!
//! Invariant: an address is stable across restarts and is never reassigned while its import exists. It is saved to disk
//! before it is published. A deleted import keeps its address until the range is exhausted, so an import that returns gets
//! the same address.

use sealane_core::name::{NameError, ServiceKey};
use sealane_proto::service_errors::IMPORT_NOT_READY_PREFIX;
use sealane_runtime::error_text::describe_io_error;
use sealane_runtime::file::{self, FileAccess, FileError};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// Size limit of the address file.
const MAX_FILE_BYTES: u64 = 16 * 1024 * 1024;

/// An IP address range in CIDR notation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddressRange {
    base: IpAddr,
    prefix: u8,
}

impl AddressRange {
    fn bits(self) -> u8 {
        if self.base.is_ipv4() { 32 } else { 128 }
    }

    /// The number of allocatable addresses: all except the first and the last.
    #[must_use]
    pub fn size(self) -> u64 {
        let host = u32::from(self.bits() - self.prefix).min(63);
        (1u64 << host) - 2
    }

    /// The allocatable address at this zero-based index in the range.
    fn address(self, number: u64) -> IpAddr {
        let offset = number + 1;
        match self.base {
            IpAddr::V4(v4) => IpAddr::from((v4.to_bits() + u32::try_from(offset).unwrap_or(0)).to_be_bytes()),
            IpAddr::V6(v6) => IpAddr::from((v6.to_bits() + u128::from(offset)).to_be_bytes()),
        }
    }

    /// Whether `address` is allocatable from this range.
    #[must_use]
    pub fn contains(self, address: IpAddr) -> bool {
        let offset = match (self.base, address) {
            (IpAddr::V4(base), IpAddr::V4(v4)) => {
                u128::from(v4.to_bits()).checked_sub(u128::from(base.to_bits()))
            }
            (IpAddr::V6(base), IpAddr::V6(v6)) => v6.to_bits().checked_sub(base.to_bits()),
            _ => None,
        };
        offset.is_some_and(|o| o >= 1 && o <= u128::from(self.size()))
    }
}

/// Why a text is not an [`AddressRange`]. Each variant holds the text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressRangeError {
    /// It is not in CIDR notation.
    #[error("{0:?} is not a range such as 240.0.0.0/16")]
    Malformed(String),
    /// The range has no usable address.
    #[error("{0:?} is too small: it must leave at least two bits, such as /30")]
    TooSmall(String),
    /// The address is not the first of its range.
    #[error("{0:?} has bits set beyond its prefix")]
    HostBitsSet(String),
}

impl FromStr for AddressRange {
    type Err = AddressRangeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let refusal = || AddressRangeError::Malformed(text.to_owned());
        let (base, prefix) = text.split_once('/').ok_or_else(refusal)?;
        let base: IpAddr = base.parse().map_err(|_| refusal())?;
        let prefix: u8 = prefix.parse().map_err(|_| refusal())?;
        let range = AddressRange { base, prefix };
        if prefix > range.bits() {
            return Err(refusal());
        }
        if prefix > range.bits() - 2 {
            return Err(AddressRangeError::TooSmall(text.to_owned()));
        }
        let host = u32::from(range.bits() - prefix);
        let aligned = match base {
            IpAddr::V4(v4) => {
                host == 32 && v4.to_bits() == 0 || host < 32 && v4.to_bits().trailing_zeros() >= host
            }
            IpAddr::V6(v6) => v6.to_bits().trailing_zeros() >= host,
        };
        if aligned { Ok(range) } else { Err(AddressRangeError::HostBitsSet(text.to_owned())) }
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.base, self.prefix)
    }
}

/// An error loading the stored import addresses.
#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    /// The address file could not be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// The file is corrupt. Guessing its content would change the addresses that running clients use.
    #[error("{path} is corrupt ({reason}): restore it from a backup, or delete it to give every import a new address", path = .path.display())]
    Damaged {
        /// The path of the damaged address file.
        path: PathBuf,
        /// The parse error.
        reason: AddressFileDamage,
    },
}

/// What is wrong with the content of the address file.
#[derive(Debug, thiserror::Error)]
pub enum AddressFileDamage {
    /// It is not the expected JSON.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The name of a service is invalid.
    #[error(transparent)]
    Service(#[from] NameError),
}

/// Why the address file could not be saved.
#[derive(Debug, thiserror::Error)]
enum AddressSaveError {
    #[error(transparent)]
    Encode(#[from] serde_json::Error),
    /// Omits the temporary file's name, which differs on each attempt.
    #[error("{}", describe_io_error(.0))]
    Io(std::io::Error),
    #[error(transparent)]
    File(FileError),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct AddressRecord {
    service: String,
    address: IpAddr,
}

/// The persistent mapping between imports and addresses.
#[derive(Debug, Clone)]
pub struct AddressAllocator {
    range: AddressRange,
    path: PathBuf,
    by_service: BTreeMap<ServiceKey, IpAddr>,
    by_address: BTreeMap<IpAddr, ServiceKey>,
    live: BTreeSet<ServiceKey>,
    /// Existing imports without an address: the range is exhausted, or saving the address file failed.
    waiting: BTreeSet<ServiceKey>,
    /// Why the last allocation could not be saved.
    save_error: Option<String>,
}

impl AddressAllocator {
    /// Loads the saved allocations. Drops any that are outside the range, which may have changed.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read.
    pub fn open(path: &Path, range: AddressRange) -> Result<Self, AddressError> {
        let mut addresses = AddressAllocator {
            range,
            path: path.to_owned(),
            by_service: BTreeMap::new(),
            by_address: BTreeMap::new(),
            live: BTreeSet::new(),
            waiting: BTreeSet::new(),
            save_error: None,
        };
        let Some(bytes) = file::read_if_exists(path, MAX_FILE_BYTES)? else { return Ok(addresses) };
        let damaged = |reason: AddressFileDamage| AddressError::Damaged { path: path.to_owned(), reason };
        let records: Vec<AddressRecord> = serde_json::from_slice(&bytes).map_err(|e| damaged(e.into()))?;
        for AddressRecord { service, address } in records {
            let service = ServiceKey::parse(&service).map_err(|e| damaged(e.into()))?;
            if range.contains(address) {
                addresses.by_address.insert(address, service.clone());
                addresses.by_service.insert(service, address);
            }
        }
        Ok(addresses)
    }

    /// Records added (true) and removed (false) imports, and allocates addresses to the added ones. New imports wait while
    /// the range is exhausted or saving fails; existing imports keep their addresses. Returns the imports that got an
    /// address.
    pub fn update<'a>(&mut self, changed: impl Iterator<Item = (&'a ServiceKey, bool)>) -> Vec<ServiceKey> {
        // If the last save of the address file failed, retry it even if no import changed.
        let mut is_due = self.save_error.is_some();
        for (service, lives) in changed {
            if lives == self.live.contains(service) {
                continue;
            }
            is_due = true;
            if lives {
                self.live.insert(service.clone());
                if !self.by_service.contains_key(service) {
                    self.waiting.insert(service.clone());
                }
            } else {
                self.live.remove(service);
                self.waiting.remove(service);
            }
        }
        if is_due { self.allocate_waiting() } else { Vec::new() }
    }

    /// Allocates virtual IPs to the imports that wait for one, while any are free. Allocates none if the address file cannot
    /// be saved.
    fn allocate_waiting(&mut self) -> Vec<ServiceKey> {
        let mut next = AddressAllocator { save_error: None, ..self.clone() };
        let mut assigned = Vec::new();
        for service in std::mem::take(&mut next.waiting) {
            match next.find_free(&service) {
                Some(address) => {
                    next.assign(service.clone(), address);
                    assigned.push(service);
                }
                None => drop(next.waiting.insert(service)),
            }
        }
        if !assigned.is_empty()
            && let Err(error) = next.write()
        {
            let error = format!("cannot write {}: {error}", self.path.display());
            if self.save_error.as_ref() != Some(&error) {
                tracing::error!(
                    error,
                    "cannot save the addresses of new imports: clients cannot connect to them until saving succeeds"
                );
            }
            self.save_error = Some(error);
            return Vec::new();
        }
        for service in &next.waiting {
            tracing::warn!(%service, range = %next.range, "--address-range has no address left for an import");
        }
        *self = next;
        assigned
    }

    /// Whether saving the address file failed and must be retried.
    #[must_use]
    pub fn is_unsaved(&self) -> bool {
        self.save_error.is_some()
    }

    /// The imports without an address, and the reason, to report to the servers.
    #[must_use]
    pub fn errors(&self) -> BTreeMap<ServiceKey, String> {
        let why = match &self.save_error {
            Some(error) => {
                format!("{IMPORT_NOT_READY_PREFIX}it has no address yet, because the agent {error}")
            }
            None => format!(
                "{IMPORT_NOT_READY_PREFIX}no address is left in this cluster's --address-range {}",
                self.range
            ),
        };
        self.waiting.iter().map(|service| (service.clone(), why.clone())).collect()
    }

    /// The address of an import.
    #[must_use]
    pub fn address_of(&self, service: &ServiceKey) -> Option<IpAddr> {
        self.by_service.get(service).copied().filter(|_| self.live.contains(service))
    }

    fn assign(&mut self, service: ServiceKey, address: IpAddr) {
        if let Some(previous) = self.by_address.insert(address, service.clone()) {
            self.by_service.remove(&previous);
        }
        self.by_service.insert(service, address);
    }

    /// The first free address, searching from an offset hashed from the service's name, so that addresses rarely change if
    /// the address file is lost. Falls back to the address of a deleted import.
    fn find_free(&self, service: &ServiceKey) -> Option<IpAddr> {
        let size = self.range.size();
        if (self.by_address.len() as u64) < size {
            let hash = sealane_trust::sha256(service.to_string().as_bytes());
            let start =
                u64::from_be_bytes([hash[0], hash[1], hash[2], hash[3], hash[4], hash[5], hash[6], hash[7]]);
            let start = start % size;
            let numbers = (start..size).chain(0..start);
            return numbers.map(|n| self.range.address(n)).find(|a| !self.by_address.contains_key(a));
        }
        self.by_address.iter().find(|(_, owner)| !self.live.contains(*owner)).map(|(address, _)| *address)
    }

    fn write(&self) -> Result<(), AddressSaveError> {
        let records = |(service, address): (&ServiceKey, &IpAddr)| AddressRecord {
            service: service.to_string(),
            address: *address,
        };
        let records: Vec<AddressRecord> = self.by_service.iter().map(records).collect();
        let text = serde_json::to_vec_pretty(&records)?;
        file::write(&self.path, &text, FileAccess::Public).map_err(|error| match error {
            FileError::Io { source, .. } => AddressSaveError::Io(source),
            other => AddressSaveError::File(other),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(names: &[&str]) -> BTreeSet<ServiceKey> {
        names.iter().map(|n| ServiceKey::parse(n).unwrap()).collect()
    }

    /// Sets the live imports to exactly `names`. Returns how many got a new address.
    fn live(addresses: &mut AddressAllocator, names: &[&str]) -> usize {
        let (before, now) = (addresses.live.clone(), keys(names));
        let changed = before.union(&now).map(|key| (key, now.contains(key)));
        addresses.update(changed).len()
    }

    fn all(addresses: &AddressAllocator, names: &[&str]) -> Vec<Option<IpAddr>> {
        keys(names).iter().map(|k| addresses.address_of(k)).collect()
    }

    #[test]
    fn addresses_are_stable_over_restarts_and_absence() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("addresses.json");
        let range: AddressRange = "127.11.200.0/24".parse().unwrap();
        let mut first = AddressAllocator::open(&path, range).unwrap();
        assert_eq!(live(&mut first, &["a/x", "a/y", "b/x"]), 3);
        let assigned = all(&first, &["a/x", "a/y", "b/x"]);
        assert!(assigned.iter().all(|a| range.contains(a.unwrap())));
        assert_eq!(assigned.iter().collect::<BTreeSet<_>>().len(), 3);

        let mut again = AddressAllocator::open(&path, range).unwrap();
        assert_eq!(live(&mut again, &["a/y"]), 0);
        assert_eq!(all(&again, &["a/x", "a/y", "b/x"]), [None, assigned[1], None]);
        assert_eq!(live(&mut again, &["a/x", "a/y", "b/x"]), 0);
        assert_eq!(all(&again, &["a/x", "a/y", "b/x"]), assigned);
    }

    #[test]
    fn full_range_reuses_only_addresses_of_deleted_imports() {
        let directory = tempfile::tempdir().unwrap();
        let mut addresses =
            AddressAllocator::open(&directory.path().join("a"), "10.0.0.0/30".parse().unwrap()).unwrap();
        assert_eq!(live(&mut addresses, &["n/a", "n/b", "n/c"]), 2);
        let assigned = all(&addresses, &["n/a", "n/b", "n/c"]);
        assert_eq!(assigned.iter().flatten().count(), 2, "two addresses for three");
        let troubles = addresses.errors();
        assert_eq!(troubles.len(), 1);
        assert!(troubles.values().all(|why| why.ends_with("--address-range 10.0.0.0/30")), "{troubles:?}");
        assert_eq!(live(&mut addresses, &["n/b", "n/c"]), 1);
        let later = all(&addresses, &["n/b", "n/c"]);
        assert_eq!(later[0], assigned[1], "the living one keeps its own");
        assert_eq!(later[1], assigned[0]);
    }

    #[test]
    fn save_failure_blocks_only_new_imports() {
        let directory = tempfile::tempdir().unwrap();
        let state_dir = directory.path().join("state");
        let path = state_dir.join("addresses.json");
        std::fs::create_dir(&state_dir).unwrap();
        let mut addresses = AddressAllocator::open(&path, "127.11.200.0/24".parse().unwrap()).unwrap();
        assert_eq!(live(&mut addresses, &["a/x", "a/y"]), 2);
        let before = all(&addresses, &["a/x", "a/y"]);

        std::fs::remove_dir_all(&state_dir).unwrap();
        assert_eq!(live(&mut addresses, &["a/x", "b/new"]), 0);
        assert_eq!(all(&addresses, &["a/x", "a/y", "b/new"]), [before[0], None, None]);
        assert_eq!(live(&mut addresses, &["a/x", "a/y", "b/new"]), 0);
        assert_eq!(all(&addresses, &["a/x", "a/y", "b/new"]), [before[0], before[1], None]);
        let expected = format!(
            "{IMPORT_NOT_READY_PREFIX}it has no address yet, because the agent cannot write {}: there is no such file or directory",
            path.display()
        );
        assert_eq!(addresses.errors(), [(ServiceKey::parse("b/new").unwrap(), expected)].into());

        std::fs::create_dir(&state_dir).unwrap();
        assert!(addresses.is_unsaved());
        assert_eq!(addresses.update(std::iter::empty()).len(), 1, "it is tried again though nothing changed");
        assert!(!addresses.is_unsaved() && addresses.errors().is_empty());
        let assigned = all(&addresses, &["a/x", "a/y", "b/new"]);
        assert!(
            assigned[..2] == before && assigned[2].is_some_and(|address| !before.contains(&Some(address)))
        );
    }

    #[test]
    fn malformed_range_is_rejected() {
        let refused = |text: &str| text.parse::<AddressRange>().unwrap_err().to_string();
        for none in ["10.0.0.0", "10.0.0.0/33", "10.0.0.0/x", "fd00::/129"] {
            assert!(refused(none).contains("is not a range"), "{none}");
        }
        assert!(refused("10.0.0.0/31").contains("is too small"));
        assert!(refused("10.0.0.1/24").contains("beyond its prefix"));
    }

    #[test]
    fn corrupt_address_file_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a");
        std::fs::write(&path, "[{]").unwrap();
        let refusal = AddressAllocator::open(&path, "10.0.0.0/24".parse().unwrap()).unwrap_err();
        assert!(matches!(refusal, AddressError::Damaged { .. }), "{refusal}");
    }

    #[test]
    fn a_range_is_aligned_and_not_too_small() {
        for bad in ["", "10.0.0.0", "10.0.0.0/31", "10.0.0.1/24", "10.0.0.0/33", "fd00::1/64"] {
            assert!(bad.parse::<AddressRange>().is_err(), "{bad}");
        }
        assert_eq!("fd00::/112".parse::<AddressRange>().unwrap().size(), 65_534);
    }
}
