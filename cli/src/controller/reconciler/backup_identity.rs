//! The identity for backups, in its own Secret. It is a reader's, so it can change nothing.

use crate::controller::PodArgs;
use crate::controller::federation_secret::Record;
use crate::k8s::in_time;
use anyhow::{Context, Result};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::PostParams;
use kube::{Api, Client};
use sealane_client::credentials::{Context as AdminContext, Reach};
use sealane_core::name::ServiceAccount;
use sealane_core::time::Millis;
use sealane_federation::identity::pki;
use sealane_trust::issue::Validity;
use sealane_trust::key::PrivateKey;
use sealane_trust::svid::Svid;
use sealane_trust::{CertificateDer, clock, pem};
use std::collections::BTreeMap;

/// The file names of a context, which are also the Secret's data keys.
const CONTEXT: &str = "context.json";
const IDENTITY: &str = "identity.pem";
const KEY: &str = "identity.key";
const ROOTS: &str = "roots.pem";

type Content = BTreeMap<String, ByteString>;

/// Writes a new identity if the current one is missing, past half-life, or from another federation.
pub(super) async fn keep(at: &PodArgs, client: &Client, name: &str) -> Result<()> {
    let secrets: Api<Secret> = Api::namespaced(client.clone(), at.namespace.as_str());
    let found = in_time(secrets.get_opt(name)).await?;
    let found = found.with_context(|| format!("cannot read the Secret {name}"))?;
    let mut secret =
        found.with_context(|| format!("the Secret {name} does not exist: reinstall the chart"))?;
    let record = at.records(client.clone()).read().await?.record;
    let record = record.context("the federation's Secret has no federation record")?;
    let context = text(&record, at.reaches())?;
    let root = record.root.root_certificate();
    if secret.data.as_ref().is_some_and(|data| is_current(data, &context, root, clock::now())) {
        return Ok(());
    }
    secret.data = Some(make(&record, context)?);
    let written = in_time(secrets.replace(name, &PostParams::default(), &secret)).await?;
    written.with_context(|| format!("cannot write the Secret {name}"))?;
    tracing::info!(secret = name, "renewed the identity for backups");
    Ok(())
}

fn text(record: &Record, servers: Vec<Reach>) -> Result<Vec<u8>> {
    AdminContext::file_text(&record.federation.to_string(), record.root.trust_domain(), servers)
}

/// Whether the identity needs no renewal.
fn is_current(data: &Content, context: &[u8], root: &CertificateDer<'static>, now: Millis) -> bool {
    let get = |key: &str| data.get(key).map(|value| value.0.as_slice());
    let certificates = |key: &str| get(key).and_then(|text| pem::certificates(text).ok()).unwrap_or_default();
    let svid = certificates(IDENTITY).first().and_then(|leaf| Svid::parse(leaf).ok());
    get(CONTEXT) == Some(context)
        && certificates(ROOTS) == [root.clone()]
        && svid.is_some_and(|svid| now < svid.half_life())
}

/// Issues a new identity, with all files of its context.
fn make(record: &Record, context: Vec<u8>) -> Result<Content> {
    let validity = Validity::starting(clock::now(), pki::ADMIN_VALIDITY);
    let issuer = record.root.intermediate(PrivateKey::generate()?, "Sealane readers", validity)?;
    let key = PrivateKey::generate()?;
    let issued = issuer.issue(key.public(), &pki::reader_leaf(&issuer, &ServiceAccount::parse("backup")?))?;
    let roots = pem::encode_certificates(std::slice::from_ref(record.root.root_certificate()));
    let files = [
        (CONTEXT, context),
        (IDENTITY, issued.chain_pem().into_bytes()),
        (KEY, key.to_pem().as_bytes().to_vec()),
        (ROOTS, roots.into_bytes()),
    ];
    Ok(files.map(|(name, content)| (name.to_owned(), ByteString(content))).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::identity::{FederationId, Principal};
    use sealane_trust::issue::Authority;
    use std::time::Duration;

    fn record() -> Record {
        let validity = Validity::starting(clock::now(), Duration::from_secs(400 * 86_400));
        let root = Authority::root(&"sealane.local".parse().unwrap(), "root", validity).unwrap();
        Record { federation: FederationId([7; 16]), root }
    }

    #[test]
    fn an_identity_reads_and_is_exchanged_at_half_of_its_life_or_with_the_federation() {
        let record = record();
        let servers = vec![Reach { grpc: "s0:7443".to_owned(), status: "s0:7444".to_owned() }];
        let context = text(&record, servers).unwrap();
        let data = make(&record, context.clone()).unwrap();
        let names: Vec<&str> = data.keys().map(String::as_str).collect();
        assert_eq!(names, ["context.json", "identity.key", "identity.pem", "roots.pem"]);
        let (root, now) = (record.root.root_certificate(), clock::now());
        assert!(is_current(&data, &context, root, now));
        assert!(!is_current(&data, b"{}", root, now), "the servers moved");
        assert!(!is_current(&data, &context, root, now.plus(46 * 86_400_000)), "half of its life is over");
        assert!(!is_current(&data, &context, super::tests::record().root.root_certificate(), now));
        assert!(!is_current(&Content::new(), &context, root, now));

        let leaf = pem::certificates(&data[IDENTITY].0).unwrap().remove(0);
        let principal = Svid::parse(&leaf).unwrap().spiffe_id.principal(record.root.trust_domain());
        assert_eq!(principal, Some(Principal::Reader(ServiceAccount::parse("backup").unwrap())));
    }
}
