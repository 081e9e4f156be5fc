use super::*;
use proptest::prelude::*;
use sealane_core::command::{Action, Command};
use sealane_core::identity::ServerId;
use sealane_core::name::{ServiceAccount, TrustDomain};
use sealane_core::state::CatalogLimits;
use sealane_proto::Wire;
use std::sync::LazyLock;
use tempfile::TempDir;

const TAKEN: Millis = Millis(1_797_000_000_000);

struct BackupFixture {
    _dir: TempDir,
    pki: ServerPki,
    machine: FederationMachine,
}

impl BackupFixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let trust_domain = TrustDomain::parse("fed.test").unwrap();
        let pki = ServerPki::create(dir.path(), &trust_domain, ServerId(1)).unwrap();
        let mut machine = FederationMachine::restore(std::iter::empty()).unwrap();
        let found = Action::Found {
            federation: FederationId([7; 16]),
            trust_domain,
            limits: CatalogLimits::default(),
        };
        let server = |n: u64| Action::PutServer {
            id: ServerId(n),
            address: format!("s{n}.example.org:7443"),
            status_address: format!("s{n}.example.org:7444"),
        };
        for (index, (by, action)) in (1..).zip([(1, found), (1, server(1)), (2, server(2))]) {
            let principal = Some(Principal::Server(ServerId(by)));
            let command = Command { min_version: 1, at: Millis(1), principal, action };
            machine.apply(index, 1, &command.encode()).unwrap();
        }
        BackupFixture { _dir: dir, pki, machine }
    }

    fn backup(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        write(&self.machine, &self.pki, TAKEN, &mut bytes).unwrap();
        bytes
    }
}

/// One backup shared by all property test cases.
static BACKUP_BYTES: LazyLock<Vec<u8>> = LazyLock::new(|| BackupFixture::new().backup());

#[test]
fn is_read_back_as_written() {
    let made = BackupFixture::new();
    let read = VerifiedBackup::read(&made.backup()[..]).unwrap();
    assert_eq!(read.machine.state, made.machine.state);
    assert_eq!(read.machine.state.servers.len(), 2);
    assert_eq!((read.roots, read.taken), (made.pki.bundle.roots().to_vec(), TAKEN));
}

#[test]
fn every_flipped_byte_and_every_truncation_is_refused() {
    let whole = &*BACKUP_BYTES;
    VerifiedBackup::read(&whole[..]).unwrap();
    for at in 0..whole.len() {
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        assert!(VerifiedBackup::read(&bytes[..]).is_err(), "byte {at}");
        assert!(VerifiedBackup::read(&whole[..at]).is_err(), "length {at}");
    }
    let longer = [&whole[..], b"x"].concat();
    assert!(matches!(VerifiedBackup::read(&longer[..]), Err(BackupError::Damaged(_))));
}

proptest! {
    #[test]
    fn any_other_modification_is_rejected(
        at in any::<prop::sample::Index>(),
        length in 0..200usize,
        with in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let whole = &*BACKUP_BYTES;
        let from = at.index(whole.len());
        let to = (from + length).min(whole.len());
        let changed = [&whole[..from], &with[..], &whole[to..]].concat();
        prop_assume!(changed != *whole);
        prop_assert!(VerifiedBackup::read(&changed[..]).is_err());
    }
}

#[test]
fn only_servers_of_the_federation_make_backups() {
    let (mut made, foreign) = (BackupFixture::new(), BackupFixture::new());
    made.pki.identity = foreign.pki.identity.clone();
    let error = VerifiedBackup::read(&made.backup()[..]).unwrap_err();
    assert!(matches!(error, BackupError::BadSignature(_)), "{error}");

    let mut made = BackupFixture::new();
    let out = tempfile::tempdir().unwrap();
    made.pki.write_admin(out.path(), &ServiceAccount::parse("root").unwrap(), 0).unwrap();
    let read = |name: &str| std::fs::read(out.path().join(name)).unwrap();
    let chain = sealane_trust::pem::certificates(&read("identity.pem")).unwrap();
    let key = sealane_trust::key::PrivateKey::from_pem(&read("identity.key")).unwrap();
    made.pki.identity = sealane_trust::tls::TlsIdentity::new(chain, &key).unwrap();
    let error = VerifiedBackup::read(&made.backup()[..]).unwrap_err();
    assert!(matches!(error, BackupError::Signer), "{error}");
}

#[test]
fn backup_with_extra_root_is_refused() {
    let (made, foreign) = (BackupFixture::new(), BackupFixture::new());
    let roots = [made.pki.roots(), foreign.pki.roots()].concat();
    let mut bytes = Vec::new();
    write_signed(&made.machine, roots, &foreign.pki.identity, TAKEN, &mut bytes).unwrap();
    let error = VerifiedBackup::read(&bytes[..]).unwrap_err();
    assert!(matches!(error, BackupError::Damaged("it has several root certificates")), "{error}");
}

#[test]
fn oversized_backup_is_refused_before_it_is_loaded() {
    let error = VerifiedBackup::read_within(&BACKUP_BYTES[..], 10).unwrap_err();
    assert!(matches!(error, BackupError::TooLarge(10)), "{error}");
}
