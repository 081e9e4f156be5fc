//! The client certificate for making backups, stored in its own Secret. It is a read-only identity, so it can change
//! nothing.

use crate::controller::ServerPodArgs;
use crate::controller::federation_secret::FederationRecord;
use crate::k8s::with_api_timeout;
use anyhow::{Context, Result};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::PostParams;
use kube::{Api, Client};
use sealane_client::credentials::{Context as AdminContext, ServerAddress};
use sealane_core::name::ServiceAccount;
use sealane_core::time::Millis;
use sealane_federation::identity::pki;
use sealane_trust::issue::Validity;
use sealane_trust::key::PrivateKey;
use sealane_trust::svid::Svid;
use sealane_trust::{CertificateDer, clock, pem};
use std::collections::BTreeMap;

/// The file names of a context, which are also the Secret's data keys.
const CONTEXT_FILE: &str = "context.json";
const IDENTITY_FILE: &str = "identity.pem";
const KEY_FILE: &str = "identity.key";
const ROOTS_FILE: &str = "roots.pem";

type SecretData = BTreeMap<String, ByteString>;

/// Writes a new identity if the current one is missing, past half-life, or from another federation.
pub(super) async fn renew_if_needed(at: &ServerPodArgs, client: &Client, name: &str) -> Result<()> {
    let secrets: Api<Secret> = Api::namespaced(client.clone(), at.namespace.as_str());
    let found = with_api_timeout(secrets.get_opt(name)).await?;
    let found = found.with_context(|| format!("cannot read the Secret {name}"))?;
    let mut secret =
        found.with_context(|| format!("the Secret {name} does not exist: reinstall the chart"))?;
    let record = at.records(client.clone()).read().await?.record;
    let record = record.context("the federation's Secret has no federation record")?;
    let context = context_json(&record, at.server_addresses())?;
    let root = record.root.root_certificate();
    if secret.data.as_ref().is_some_and(|data| is_current(data, &context, root, clock::now())) {
        return Ok(());
    }
    secret.data = Some(issue_identity(&record, context)?);
    let written = with_api_timeout(secrets.replace(name, &PostParams::default(), &secret)).await?;
    written.with_context(|| format!("cannot write the Secret {name}"))?;
    tracing::info!(secret = name, "renewed the identity for backups");
    Ok(())
}

fn context_json(record: &FederationRecord, servers: Vec<ServerAddress>) -> Result<Vec<u8>> {
    AdminContext::file_text(&record.federation.to_string(), record.root.trust_domain(), servers)
}

/// Whether the stored backup identity needs no renewal: its context and root certificate match, and its certificate is not
/// past half of its lifetime.
fn is_current(data: &SecretData, context: &[u8], root: &CertificateDer<'static>, now: Millis) -> bool {
    let get = |key: &str| data.get(key).map(|value| value.0.as_slice());
    let certificates = |key: &str| get(key).and_then(|text| pem::certificates(text).ok()).unwrap_or_default();
    let svid = certificates(IDENTITY_FILE).first().and_then(|leaf| Svid::parse(leaf).ok());
    get(CONTEXT_FILE) == Some(context)
        && certificates(ROOTS_FILE) == [root.clone()]
        && svid.is_some_and(|svid| now < svid.half_life())
}

/// Issues a new identity, with all files of its context.
fn issue_identity(record: &FederationRecord, context: Vec<u8>) -> Result<SecretData> {
    let validity = Validity::starting(clock::now(), pki::ADMIN_CERT_TTL);
    let issuer = record.root.intermediate(PrivateKey::generate()?, "Sealane readers", validity)?;
    let key = PrivateKey::generate()?;
    let issued = issuer.issue(key.public(), &pki::reader_leaf(&issuer, &ServiceAccount::parse("backup")?))?;
    let roots = pem::encode_certificates(std::slice::from_ref(record.root.root_certificate()));
    let files = [
        (CONTEXT_FILE, context),
        (IDENTITY_FILE, issued.chain_pem().into_bytes()),
        (KEY_FILE, key.to_pem().as_bytes().to_vec()),
        (ROOTS_FILE, roots.into_bytes()),
    ];
    Ok(files.map(|(name, content)| (name.to_owned(), ByteString(content))).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::identity::{FederationId, Principal};
    use sealane_trust::issue::CertificateAuthority;
    use std::time::Duration;

    fn record() -> FederationRecord {
        let validity = Validity::starting(clock::now(), Duration::from_secs(400 * 86_400));
        let root = CertificateAuthority::root(&"sealane.local".parse().unwrap(), "root", validity).unwrap();
        FederationRecord { federation: FederationId([7; 16]), root }
    }

    #[test]
    fn identity_is_read_only_and_renewed_at_half_life_or_for_another_federation() {
        let record = record();
        let servers = vec![ServerAddress { grpc: "s0:7443".to_owned(), status: "s0:7444".to_owned() }];
        let context = context_json(&record, servers).unwrap();
        let data = issue_identity(&record, context.clone()).unwrap();
        let names: Vec<&str> = data.keys().map(String::as_str).collect();
        assert_eq!(names, ["context.json", "identity.key", "identity.pem", "roots.pem"]);
        let (root, now) = (record.root.root_certificate(), clock::now());
        assert!(is_current(&data, &context, root, now));
        assert!(!is_current(&data, b"{}", root, now), "the servers moved");
        assert!(!is_current(&data, &context, root, now.plus(46 * 86_400_000)), "half of its life is over");
        assert!(!is_current(&data, &context, super::tests::record().root.root_certificate(), now));
        assert!(!is_current(&SecretData::new(), &context, root, now));

        let leaf = pem::certificates(&data[IDENTITY_FILE].0).unwrap().remove(0);
        let principal = Svid::parse(&leaf).unwrap().spiffe_id.principal(record.root.trust_domain());
        assert_eq!(principal, Some(Principal::Reader(ServiceAccount::parse("backup").unwrap())));
    }
}
