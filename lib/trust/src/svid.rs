//! Parses an X.509-SVID (X509-SVID sections 2 to 4) without verifying it.
//!
//! An agent's certificate has its cluster's id in the subject attribute `serialNumber` (OID 2.5.4.5), in decimal. A removed
//! cluster's name can be reused but its id cannot, so an old certificate is not valid for a new cluster of the same name.
//!
//! In an agent's certificate, the subject attribute `generationQualifier` (OID 2.5.4.44) holds the cluster's key generation
//! in decimal, and is omitted for generation 0. A readmitted cluster keeps its id, and the new generation invalidates its
//! earlier certificates. In a root certificate, the same attribute holds the sequence number of the trust bundle that
//! introduces that root.
//!
//! A pod's certificate has the pod's UID in the subject attribute `uid` (OID 0.9.2342.19200300.100.1.1). The certificate is
//! renewed only while that pod exists.

use crate::key::PublicKey;
use crate::key_parameters::KeyParameters;
use rustls_pki_types::CertificateDer;
use sealane_core::identity::{ClusterId, SpiffeId};
use sealane_core::name::{PodUid, TrustDomain};
use sealane_core::time::Millis;
use std::fmt;
use x509_parser::asn1_rs::{Oid, oid};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::{OID_USERID, OID_X509_SERIALNUMBER};
use x509_parser::prelude::FromDer;

/// The maximum size of one DER certificate, in bytes.
pub const MAX_CERTIFICATE: usize = 16 * 1024;

/// Why a certificate is not a valid Sealane SVID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SvidError {
    /// The certificate is larger than [`MAX_CERTIFICATE`].
    #[error("it is larger than 16 KiB")]
    TooLarge,
    /// The bytes are not an X.509 v3 certificate.
    #[error("it is not a well-formed certificate")]
    Malformed,
    /// The certificate does not have exactly one URI SAN.
    #[error("it has {0} URI SANs; an SVID has exactly one")]
    UriSans(usize),
    /// The URI SAN is not a SPIFFE ID.
    #[error("its URI SAN is not a SPIFFE ID: {0}")]
    NotSpiffe(sealane_core::name::NameError),
    /// The certificate is a CA certificate.
    #[error("it is a certificate authority, not a leaf certificate")]
    Signing,
    /// The key usage lacks `digitalSignature`, which TLS 1.3 needs.
    #[error("its key usage lacks digitalSignature")]
    NoDigitalSignature,
    /// The certificate's key is not on the curve P-256.
    #[error("its key is not on the curve P-256")]
    NotP256,
    /// A foreign certificate's key is weak or of an unknown type.
    #[error("its key is not P-256, P-384, or RSA with 2,048 to 8,192 bits")]
    UnsupportedKey,
    /// The subject's `serialNumber` is not a cluster id, or its `generationQualifier` is not a number.
    #[error("its subject has an invalid cluster id or key generation")]
    BadClusterId,
    /// The subject's `uid` is not a pod UID.
    #[error("its subject has an invalid pod UID")]
    BadPod,
}

/// A certificate's serial number, as hexadecimal text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SerialNumber(Box<str>);

impl SerialNumber {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        SerialNumber(data_encoding::HEXLOWER.encode(bytes).into())
    }

    /// The DER serial number in lower-case hexadecimal digits.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for SerialNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for SerialNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The identity and validity that a leaf certificate claims, not yet verified. Trust them only as a
/// [`crate::verify::VerifiedSvid`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Svid {
    /// The subject's identity.
    pub spiffe_id: SpiffeId,
    /// The cluster's id, in the certificate of a cluster's agent.
    pub cluster_id: Option<ClusterId>,
    /// The generation of the cluster's keys, in the certificate of a cluster's agent; 0 in others.
    pub generation: u32,
    /// The UID of the pod that the certificate was issued for, if any.
    pub pod: Option<PodUid>,
    /// The start of the certificate's validity period.
    pub not_before: Millis,
    /// The end of the certificate's validity period, inclusive.
    pub not_after: Millis,
    /// The certificate's serial number.
    pub serial: SerialNumber,
    /// The SHA-256 hash of the certificate's SubjectPublicKeyInfo.
    pub leaf_spki_hash: [u8; 32],
}

impl Svid {
    /// Parses a leaf certificate. It must have one URI SAN with a SPIFFE ID and a P-256 key for signatures, and must not be
    /// a CA.
    ///
    /// # Errors
    /// Fails if the certificate is malformed, is a CA certificate, lacks a P-256 signature key, or does not have exactly one
    /// URI SAN with a SPIFFE ID.
    pub fn parse(certificate: &CertificateDer<'_>) -> Result<Self, SvidError> {
        let certificate = leaf(certificate)?;
        PublicKey::from_der(certificate.public_key().raw).ok_or(SvidError::NotP256)?;
        let plain = Svid::without_subject(&certificate)?;
        Ok(Svid {
            cluster_id: subject_number(&certificate, &OID_X509_SERIALNUMBER)?.map(ClusterId),
            generation: generation(&certificate)?,
            pod: pod(&certificate)?,
            ..plain
        })
    }

    /// Parses a leaf certificate of a foreign trust domain. Its key may also be P-384 or RSA, and its subject is ignored.
    ///
    /// # Errors
    /// Fails like [`Svid::parse`].
    pub fn parse_foreign(certificate: &CertificateDer<'_>) -> Result<Self, SvidError> {
        let certificate = leaf(certificate)?;
        KeyParameters::of(&certificate).ok_or(SvidError::UnsupportedKey)?;
        Svid::without_subject(&certificate)
    }

    fn without_subject(certificate: &X509Certificate<'_>) -> Result<Self, SvidError> {
        Ok(Svid {
            spiffe_id: SpiffeId::parse(single_uri(certificate)?).map_err(SvidError::NotSpiffe)?,
            cluster_id: None,
            generation: 0,
            pod: None,
            not_before: millis(certificate.validity().not_before),
            not_after: millis(certificate.validity().not_after),
            serial: SerialNumber::of(certificate.raw_serial()),
            leaf_spki_hash: crate::sha256(certificate.public_key().raw),
        })
    }

    /// The midpoint of the validity period, when the certificate is due for renewal.
    #[must_use]
    pub fn half_life(&self) -> Millis {
        self.not_before.plus(self.not_after.since(self.not_before) / 2)
    }

    /// Whether the certificate has expired.
    #[must_use]
    pub fn is_expired(&self, now: Millis) -> bool {
        now > self.not_after
    }
}

/// Parses a certificate that may sign handshakes, and no certificates.
fn leaf<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, SvidError> {
    let certificate = x509(certificate)?;
    if certificate.is_ca() {
        return Err(SvidError::Signing);
    }
    let usage = certificate.key_usage().map_err(|_| SvidError::Malformed)?.map(|u| u.value);
    if usage.is_some_and(|u| u.key_cert_sign() || u.crl_sign()) {
        return Err(SvidError::Signing);
    }
    if !usage.is_some_and(|u| u.digital_signature()) {
        return Err(SvidError::NoDigitalSignature);
    }
    Ok(certificate)
}

/// Parses one certificate and rejects trailing bytes.
pub(crate) fn x509<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, SvidError> {
    if certificate.len() > MAX_CERTIFICATE {
        return Err(SvidError::TooLarge);
    }
    match X509Certificate::from_der(certificate) {
        Ok(([], parsed)) => Ok(parsed),
        _ => Err(SvidError::Malformed),
    }
}

/// Converts a certificate's validity bound to Unix milliseconds. Times before 1970 become 0.
pub(crate) fn millis(time: x509_parser::time::ASN1Time) -> Millis {
    Millis(u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1000))
}

/// Returns the certificate's single URI SAN. SANs of other kinds are ignored.
fn single_uri<'a>(certificate: &'a X509Certificate<'_>) -> Result<&'a str, SvidError> {
    let sans = certificate.subject_alternative_name().map_err(|_| SvidError::Malformed)?;
    let names = sans.map(|s| s.value.general_names.as_slice()).unwrap_or_default();
    if names.iter().any(|n| matches!(n, GeneralName::Invalid(..))) {
        return Err(SvidError::Malformed);
    }
    let mut uris = names.iter().filter_map(|n| match n {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    });
    match (uris.next(), uris.count()) {
        (Some(uri), 0) => Ok(uri),
        (first, more) => Err(SvidError::UriSans(usize::from(first.is_some()) + more)),
    }
}

/// Reads a numeric attribute from the certificate's subject.
fn subject_number(
    certificate: &X509Certificate<'_>,
    attribute: &Oid<'static>,
) -> Result<Option<u64>, SvidError> {
    let mut attributes = certificate.subject().iter_by_oid(attribute);
    let Some(attribute) = attributes.next() else { return Ok(None) };
    let text = attribute.as_str().map_err(|_| SvidError::BadClusterId)?;
    let number: u64 = text.parse().map_err(|_| SvidError::BadClusterId)?;
    // Require canonical decimal form and a single attribute, so that a certificate names exactly one cluster.
    if attributes.next().is_some() || number.to_string() != text {
        return Err(SvidError::BadClusterId);
    }
    Ok(Some(number))
}

/// The sequence number of the trust bundle that introduced this root certificate, if its subject states one.
pub(crate) fn sequence(root: &CertificateDer<'_>) -> Option<u64> {
    let root = x509(root).ok()?;
    subject_number(&root, &oid!(2.5.4.44)).ok().flatten()
}

fn generation(certificate: &X509Certificate<'_>) -> Result<u32, SvidError> {
    let stated = subject_number(certificate, &oid!(2.5.4.44))?.unwrap_or_default();
    u32::try_from(stated).map_err(|_| SvidError::BadClusterId)
}

fn pod(certificate: &X509Certificate<'_>) -> Result<Option<PodUid>, SvidError> {
    let user_id = OID_USERID;
    let mut attributes = certificate.subject().iter_by_oid(&user_id);
    let Some(attribute) = attributes.next() else { return Ok(None) };
    let uid = attribute.as_str().ok().and_then(|text| PodUid::parse(text).ok());
    if attributes.next().is_some() {
        return Err(SvidError::BadPod);
    }
    uid.map(Some).ok_or(SvidError::BadPod)
}

/// The trust domain that a root certificate claims.
#[must_use]
pub fn root_domain(root: &CertificateDer<'_>) -> Option<TrustDomain> {
    signing_domain(&x509(root).ok()?)
}

/// The trust domain that a CA certificate claims in its only URI SAN, `spiffe://<trust domain>`.
pub(crate) fn signing_domain(certificate: &X509Certificate<'_>) -> Option<TrustDomain> {
    let uri = single_uri(certificate).ok()?;
    TrustDomain::parse(uri.strip_prefix("spiffe://")?).ok()
}
