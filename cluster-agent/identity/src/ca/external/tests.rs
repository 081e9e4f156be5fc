use super::*;
use crate::ca::{CaRoots, ClusterCa};
use sealane_runtime::file::FileAccess;
use sealane_trust::issue::{LeafParams, Validity};

fn east() -> TrustDomain {
    TrustDomain::parse("east.fed").unwrap()
}

/// A corporate root CA that signs the intermediate CAs of its clusters.
pub(crate) fn company() -> CertificateAuthority {
    CertificateAuthority::root(
        &east(),
        "Company",
        Validity::starting(clock::now(), Duration::from_secs(86_400)),
    )
    .unwrap()
}

pub(crate) fn intermediate_of(company: &CertificateAuthority) -> CertificateAuthority {
    let (key, validity) =
        (PrivateKey::generate().unwrap(), Validity::starting(clock::now(), 60 * TEST_CERT_TTL));
    company.intermediate(key, "Clusters", validity).unwrap()
}

/// Writes the CA and its issuer chain, as cert-manager does.
pub(crate) fn write(directory: &Path, authority: &CertificateAuthority) {
    std::fs::create_dir_all(directory).unwrap();
    let key = authority.key().to_pem();
    file::write(&directory.join(KEY_FILE), key.as_bytes(), FileAccess::Private).unwrap();
    file::write(&directory.join(CERTIFICATE_FILE), authority.chain_pem().as_bytes(), FileAccess::Public)
        .unwrap();
}

#[test]
fn external_ca_is_trusted_but_not_its_issuers() {
    let directory = tempfile::tempdir().unwrap();
    let (company, external) = (company(), ExternalCaDir::in_directory(directory.path()));
    let (ours, other) = (intermediate_of(&company), intermediate_of(&company));
    write(directory.path(), &ours);
    let authority = external.read(&east(), None).unwrap().unwrap();
    let ca = ClusterCa::new(CaRoots::from_external(authority), &east()).unwrap();
    assert_eq!(ca.record().roots, [ours.chain()[0].to_vec()]);
    assert!(external.read(&east(), Some(&ours.chain()[0])).unwrap().is_none());
    let verified = |authority: &CertificateAuthority| {
        let key = PrivateKey::generate().unwrap();
        let validity = Validity::starting(clock::now(), TEST_CERT_TTL);
        let spiffe_id = SpiffeId::gateway(&east());
        let leaf = LeafParams { spiffe_id, cluster_id: None, validity, dns_sans: Vec::new() };
        let chain = authority.issue(key.public(), &leaf).unwrap().chain;
        verify_chain(&ca.bundle(), &chain, clock::now(), CertificateUsage::Client, ExpiryPolicy::Strict)
            .map(|_| ())
    };
    assert_eq!(verified(&ours), Ok(()));
    assert_eq!(verified(&other), Err(VerifyError::UnknownIssuer), "it may be that of another cluster");
}

#[test]
fn unusable_ca_error_names_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let external = ExternalCaDir::in_directory(directory.path());
    let error_for = |domain: &TrustDomain| external.read(domain, None).err().unwrap().to_string();
    assert!(error_for(&east()).contains("tls.crt"));
    write(directory.path(), &intermediate_of(&company()));
    let foreign = error_for(&TrustDomain::parse("west.fed").unwrap());
    assert!(
        foreign.ends_with("is for the trust domain east.fed, but that of this cluster is west.fed"),
        "{foreign}"
    );
    let other = PrivateKey::generate().unwrap().to_pem();
    file::write(&directory.path().join(KEY_FILE), other.as_bytes(), FileAccess::Private).unwrap();
    let error_for = error_for(&east());
    assert!(error_for.contains("the private key does not belong to the issuer's certificate"), "{error_for}");
}
