//! Workload tokens in the agent's identity Secret. One replica creates a token, and any one replica redeems it once.
//!
//! Only the hash of a token's secret is stored. Expired tokens are removed when the next one is added.

use super::{IDENTITY_SECRET, KeyStoreSecretData, SecretError, SecretKeyStore, damaged};
use crate::token_grant::{RedeemOutcome, WorkloadTokenRecord};
use k8s_openapi::ByteString;
use sealane_core::time::Millis;

const TOKEN_ENTRY_PREFIX: &str = "token.";
/// The maximum number of unexpired workload tokens in the Secret. A Secret holds 1 MiB, and a token takes a few hundred
/// bytes.
const MAX_PENDING_TOKENS: usize = 512;

impl SecretKeyStore {
    /// Stores a token's record.
    ///
    /// # Errors
    /// Fails if the Secret cannot be written or has too many pending tokens.
    pub(crate) async fn add_token(
        &self,
        secret: &[u8],
        grant: &WorkloadTokenRecord,
        now: Millis,
    ) -> Result<(), SecretError> {
        let text = grant.to_json().map_err(|e| damaged(IDENTITY_SECRET, &e.to_string()))?;
        self.update(IDENTITY_SECRET, "Opaque", |contents| {
            add(contents, &WorkloadTokenRecord::name(secret), &text, now)?;
            Ok::<_, SecretError>(true)
        })
        .await?;
        Ok(())
    }

    /// Redeems a token for a key. If two replicas race, one sees the other's write.
    ///
    /// # Errors
    /// Fails if the Secret cannot be read or written.
    pub(crate) async fn redeem(
        &self,
        secret: &[u8],
        key: [u8; 32],
        now: Millis,
    ) -> Result<RedeemOutcome, SecretError> {
        let mut redeemed = RedeemOutcome::UNKNOWN_TOKEN;
        self.update(IDENTITY_SECRET, "Opaque", |contents| {
            let (outcome, changed) = redeem_entry(contents, &WorkloadTokenRecord::name(secret), key, now)?;
            redeemed = outcome;
            Ok::<_, SecretError>(changed)
        })
        .await?;
        Ok(redeemed)
    }
}

fn add(contents: &mut KeyStoreSecretData, name: &str, grant: &[u8], now: Millis) -> Result<(), SecretError> {
    let is_valid = |text: &[u8]| WorkloadTokenRecord::parse(text).is_ok_and(|grant| !grant.is_expired(now));
    contents.retain(|key, text| !key.starts_with(TOKEN_ENTRY_PREFIX) || is_valid(&text.0));
    if contents.keys().filter(|key| key.starts_with(TOKEN_ENTRY_PREFIX)).count() >= MAX_PENDING_TOKENS {
        return Err(SecretError::Full { name: IDENTITY_SECRET });
    }
    contents.insert(format!("{TOKEN_ENTRY_PREFIX}{name}"), ByteString(grant.to_vec()));
    Ok(())
}

/// The outcome of redeeming a token, and whether the Secret changed.
fn redeem_entry(
    contents: &mut KeyStoreSecretData,
    name: &str,
    key: [u8; 32],
    now: Millis,
) -> Result<(RedeemOutcome, bool), SecretError> {
    let entry_key = format!("{TOKEN_ENTRY_PREFIX}{name}");
    let Some(text) = contents.get(&entry_key) else { return Ok((RedeemOutcome::UNKNOWN_TOKEN, false)) };
    let broken = |e: String| damaged(IDENTITY_SECRET, &format!("a token in it: {e}"));
    let (redeemed, changed) =
        WorkloadTokenRecord::parse(&text.0).and_then(|g| g.redeem(key, now)).map_err(broken)?;
    let Some(grant) = changed else { return Ok((redeemed, false)) };
    let text = grant.to_json().map_err(|e| broken(e.to_string()))?;
    contents.insert(entry_key, ByteString(text));
    Ok((redeemed, true))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::token_grant::{TokenSubject, ValidatedSubject};
    use std::time::Duration;

    fn grant(now: u64) -> Vec<u8> {
        WorkloadTokenRecord::new(TokenSubject::Gateway, Millis(now), Duration::from_millis(100))
            .to_json()
            .unwrap()
    }

    #[test]
    fn token_binds_to_one_key_across_replicas_and_other_entries_stay() {
        let other = ("agent.pem".to_owned(), ByteString(b"kept".to_vec()));
        let mut contents = KeyStoreSecretData::from([other.clone()]);
        add(&mut contents, "a", &grant(0), Millis(0)).unwrap();
        let granted = RedeemOutcome::Granted(ValidatedSubject::Gateway);
        let mut take = |name, key, now| redeem_entry(&mut contents, name, [key; 32], Millis(now)).unwrap();
        assert_eq!(take("b", 1, 50), (RedeemOutcome::UNKNOWN_TOKEN, false));
        assert_eq!(take("a", 1, 50), (granted.clone(), true));
        assert_eq!(take("a", 1, 60), (granted, false));
        assert!(matches!(take("a", 2, 60), (RedeemOutcome::Refused(_), false)));
        assert!(matches!(take("a", 1, 101), (RedeemOutcome::Refused(_), false)));
        add(&mut contents, "c", &grant(101), Millis(101)).unwrap();
        let names: Vec<&str> = contents.keys().map(String::as_str).collect();
        assert_eq!((names, &contents["agent.pem"]), (vec!["agent.pem", "token.c"], &other.1));
    }

    #[test]
    fn pending_tokens_are_limited() {
        let mut contents = KeyStoreSecretData::new();
        for n in 0..MAX_PENDING_TOKENS {
            add(&mut contents, &n.to_string(), &grant(0), Millis(0)).unwrap();
        }
        let full = add(&mut contents, "more", &grant(0), Millis(0));
        assert!(matches!(full, Err(SecretError::Full { .. })), "{full:?}");
        assert_eq!(contents.len(), MAX_PENDING_TOKENS);
        add(&mut contents, "later", &grant(101), Millis(101)).unwrap();
        assert_eq!(contents.len(), 1);
    }
}
