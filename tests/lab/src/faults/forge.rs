//! Invalid certificates for negative tests, signed with keys that a cluster's own operator holds.

use anyhow::{Context, Result};
use rcgen::{BasicConstraints, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose, SanType};
use sealane_core::identity::SpiffeId;
use sealane_core::model::service::{
    Export, ExportSpec, InternalTrafficPolicy, IpFamily, Port, Protocol, ServiceType, SessionAffinity,
};
use sealane_core::name::TrustDomain;
use sealane_core::time::Millis;
use sealane_demo::harness::LabCluster;
use sealane_trust::bundle::Bundle;
use sealane_trust::issue::{CertificateAuthority, LeafParams, Validity};
use sealane_trust::key::PrivateKey;
use sealane_trust::tls::TlsIdentity;
use sealane_trust::{CertificateDer, clock, pem};
use std::collections::BTreeMap;
use std::time::Duration;

/// The lifetime of the test certificates.
const CERTIFICATE_TTL: Duration = Duration::from_secs(3600);

/// Loads a cluster's CA with its key, which the cluster's operator has.
///
/// # Errors
/// Fails if its files cannot be read.
pub fn authority(site: &LabCluster) -> Result<CertificateAuthority> {
    let directory = site.state().join("ca");
    let read = |name: &str| std::fs::read(directory.join(name)).with_context(|| name.to_owned());
    Ok(CertificateAuthority::load(&read("root.pem")?, &read("root.key")?)?)
}

/// Loads an agent's federation identity from its disk.
///
/// # Errors
/// Fails if its file cannot be read.
pub fn agent(site: &LabCluster) -> Result<TlsIdentity> {
    let text = std::fs::read(site.state().join("agent.pem")).context("agent.pem")?;
    Ok(TlsIdentity::new(pem::certificates(&text)?, &PrivateKey::from_pem(&text)?)?)
}

/// Loads the key of an agent's federation identity.
///
/// # Errors
/// Fails if its file cannot be read.
pub fn agent_key(site: &LabCluster) -> Result<PrivateKey> {
    Ok(PrivateKey::from_pem(&std::fs::read(site.state().join("agent.pem")).context("agent.pem")?)?)
}

/// The federation's root certificates, read from an agent's state directory.
///
/// # Errors
/// Fails if its file cannot be read.
pub fn roots(site: &LabCluster) -> Result<Bundle> {
    let text = std::fs::read(site.state().join("federation.pem")).context("federation.pem")?;
    Ok(Bundle::new(TrustDomain::parse("sealane.local")?, pem::certificates(&text)?)?)
}

/// A CSR that requests an arbitrary SPIFFE ID.
///
/// # Errors
/// Fails if the CSR cannot be created.
pub fn request(key: &PrivateKey, id: &str) -> Result<Vec<u8>> {
    let mut params = rcgen::CertificateParams::default();
    params.subject_alt_names = vec![SanType::URI(id.try_into()?)];
    Ok(params.serialize_request(key)?.der().to_vec())
}

/// A sample export with one port.
///
/// # Errors
/// Fails if a name is invalid.
pub fn export() -> Result<Export> {
    let port = Port { name: "http".parse()?, protocol: Protocol::Tcp, port: 80, app_protocol: None };
    let spec = ExportSpec {
        service_type: ServiceType::ClusterSetIp,
        ports: vec![port],
        session_affinity: SessionAffinity::None,
        session_affinity_timeout_s: None,
        internal_traffic_policy: InternalTrafficPolicy::Cluster,
        traffic_distribution: None,
        ip_families: vec![IpFamily::V4],
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
        routing: Vec::new(),
        protection: Default::default(),
    };
    Ok(Export { spec: Ok(spec), importers: None, created: Millis(0) })
}

/// Forges a leaf certificate for any identity, even in another trust domain. Its chain continues with the CA's chain and
/// then `appended`.
///
/// # Errors
/// Fails if the certificate cannot be created.
pub fn identity(
    by: &CertificateAuthority,
    id: &str,
    appended: &[CertificateDer<'static>],
) -> Result<TlsIdentity> {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.not_after = (std::time::SystemTime::now() + CERTIFICATE_TTL).into();
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.subject_alt_names = vec![SanType::URI(id.try_into()?)];
    let key = PrivateKey::generate()?;
    let leaf = params.signed_by(key.public(), &rcgen::Issuer::from_ca_cert_der(&by.chain()[0], by.key())?)?;
    let chain =
        std::iter::once(leaf.into()).chain(by.chain().iter().cloned()).chain(appended.iter().cloned());
    Ok(TlsIdentity::new(chain.collect(), &key)?)
}

/// An intermediate CA signed by a fake root that has the name of the federation's real root. The CA's chain omits the fake
/// root.
///
/// # Errors
/// Fails if the certificate cannot be created.
pub fn intermediate(domain: &TrustDomain) -> Result<CertificateAuthority> {
    let validity = Validity::starting(clock::now(), CERTIFICATE_TTL);
    let root = CertificateAuthority::root(domain, "Sealane federation root", validity)?;
    let key = PrivateKey::generate()?;
    let chain = root.certify_intermediate(key.public(), "Sealane federation server 1", validity)?;
    Ok(CertificateAuthority::new(chain[..1].to_vec(), key)?)
}

/// A properly issued identity that expired a minute ago.
///
/// # Errors
/// Fails if the certificate cannot be created.
pub fn expired(by: &CertificateAuthority, id: &SpiffeId) -> Result<TlsIdentity> {
    let now = clock::now().0;
    let validity = Validity { not_before: Millis(now - 120_000), not_after: Millis(now - 60_000) };
    let key = PrivateKey::generate()?;
    let leaf = LeafParams { spiffe_id: id.clone(), cluster_id: None, validity, dns_sans: Vec::new() };
    Ok(TlsIdentity::new(by.issue(key.public(), &leaf)?.chain, &key)?)
}

/// A CA certificate signed by a leaf certificate, which is not allowed to sign certificates.
///
/// # Errors
/// Fails if the certificate cannot be created.
pub fn signing_leaf(
    holder: &TlsIdentity,
    key: &PrivateKey,
    domain: &TrustDomain,
) -> Result<CertificateAuthority> {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.subject_alt_names = vec![SanType::URI(format!("spiffe://{domain}").as_str().try_into()?)];
    let own = PrivateKey::generate()?;
    let issuer = rcgen::Issuer::from_ca_cert_der(&holder.chain()[0], key)?;
    let certificate = params.signed_by(own.public(), &issuer)?;
    let chain = std::iter::once(certificate.into()).chain(holder.chain());
    Ok(CertificateAuthority::new(chain.collect(), own)?)
}
