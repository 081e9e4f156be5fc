use super::*;
use futures::FutureExt;
use sealane_jwt::testing::TestKey;
use sealane_proto::agent::v1 as wire;
use serde_json::json;
use std::sync::atomic::{AtomicUsize, Ordering};

const NOW: Millis = Millis(1_000_000);

pub(crate) fn token_rule() -> TokenRule {
    TokenRule {
        issuer: "login".to_owned(),
        audiences: vec!["cart".to_owned()],
        claims: [("scope".to_owned(), vec!["write".to_owned()])].into(),
        key_set: "keys".to_owned(),
        ..TokenRule::default()
    }
}

/// An `Authorization` header for [`token_rule`].
pub(crate) fn bearer(key: &TestKey, scope: &str, expires: u64) -> String {
    format!("Bearer {}", key.sign(&json!({"iss": "login", "aud": "cart", "scope": scope, "exp": expires})))
}

/// Applies a delta with the key set of [`token_rule`].
pub(crate) fn send_keys(store: &KeyStore, jwks: &str, expires_ms: Option<u64>) {
    let sets = vec![wire::KeySet { id: "keys".to_owned(), jwks: jwks.into(), expires_ms }];
    let delta = wire::ProxyDelta { full: true, key_sets: Some(wire::KeySets { sets }), ..Default::default() };
    store.store(crate::authz::key_sets::merge(Some(&store.to_wire()), &delta).unwrap());
}

#[derive(Default)]
struct Fixture {
    verifier: TokenVerifier,
    store: KeyStore,
    verifications: AtomicUsize,
}

impl Fixture {
    fn with_key() -> (Arc<Self>, TestKey) {
        let (fixture, key) = (Arc::<Fixture>::default(), TestKey::generate("EdDSA", "old"));
        send_keys(&fixture.store, &key.jwks(), Some(5_000_000));
        (fixture, key)
    }

    async fn check_from(&self, caller: PeerBucket, header: &str, now: Millis) -> Result<(), TokenError> {
        let mut token = self.verifier.read(Ok(header.trim_start_matches("Bearer ").as_bytes()), now);
        if token.check(&token_rule(), &self.store).is_err() && token.needs_verification() {
            token = self.verifier.verify(token, &self.store, caller, PolicyMode::Enforce).await;
            self.verifications.fetch_add(1, Ordering::Relaxed);
        }
        token.check(&token_rule(), &self.store)
    }

    async fn check(&self, header: &str, now: Millis) -> Result<(), TokenError> {
        self.check_from(PeerBucket::of(0), header, now).await
    }

    fn verifications(&self) -> usize {
        self.verifications.load(Ordering::Relaxed)
    }
}

#[tokio::test(start_paused = true)]
async fn cached_token_ends_with_its_expiry_or_its_key_and_vouches_for_no_other() {
    let (proxy, key) = Fixture::with_key();
    let header = bearer(&key, "write", 2000);
    assert_eq!(proxy.check(&header, NOW).await, Ok(()));
    send_keys(&proxy.store, &key.jwks(), Some(6_000_000));
    assert_eq!(proxy.check(&header, NOW).await, Ok(()));
    assert_eq!(proxy.check(&header, Millis(2_060_000)).await, Err(TokenError::Expired));
    assert_eq!(proxy.verifications(), 1);

    let longer = bearer(&key, "write", 9000);
    let forged = format!("{}.{}", longer.rsplit_once('.').unwrap().0, header.rsplit_once('.').unwrap().1);
    assert_eq!(proxy.check(&forged, NOW).await, Err(TokenError::Signature));
    let mut upgrade = proxy.verifier.read(Ok(header.trim_start_matches("Bearer ").as_bytes()), NOW);
    let of_other_namespace = TokenRule { key_set: "other".to_owned(), ..token_rule() };
    assert!(
        upgrade.check(&of_other_namespace, &proxy.store).is_err()
            && upgrade.recheck(&of_other_namespace, &proxy.store).is_err()
    );

    send_keys(&proxy.store, &TestKey::generate("EdDSA", "new").jwks(), Some(7_000_000));
    assert_eq!(proxy.check(&header, NOW).await, Err(TokenError::UnknownKey));
    assert_eq!(upgrade.recheck(&token_rule(), &proxy.store), Ok(()));
}

#[tokio::test]
async fn keys_outlast_an_agent_without_them_until_they_expire() {
    let (proxy, key) = Fixture::with_key();
    send_keys(&proxy.store, "", None);
    send_keys(&proxy.store, &TestKey::generate("EdDSA", "older").jwks(), Some(4_000_000));
    let header = bearer(&key, "write", 9000);
    assert_eq!(proxy.check(&header, NOW).await, Ok(()));
    assert_eq!(proxy.check(&header, Millis(5_000_000)).await, Err(TokenError::NoKeys));
}

#[tokio::test(start_paused = true)]
async fn first_token_with_a_new_key_passes_and_unknown_keys_cause_one_refresh() {
    let ((proxy, old), new) = (Fixture::with_key(), TestKey::generate("EdDSA", "new"));
    let agent = async {
        assert_eq!(proxy.store.next_refresh().await.ids, ["keys"]);
        send_keys(&proxy.store, &new.jwks(), Some(6_000_000));
    };
    let header = bearer(&new, "write", 2000);
    assert_eq!(tokio::join!(proxy.check(&header, NOW), agent).0, Ok(()));
    for expires in 2000..2020 {
        assert_eq!(proxy.check(&bearer(&old, "write", expires), NOW).await, Err(TokenError::UnknownKey));
    }
    assert_eq!(proxy.store.next_refresh().now_or_never(), None);
}

#[tokio::test(start_paused = true)]
async fn token_waits_for_the_first_fetch_of_a_new_key_set_and_an_expired_one_for_nothing() {
    let (proxy, key) = (Fixture::default(), TestKey::generate("EdDSA", "a"));
    send_keys(&proxy.store, "", None);
    assert_eq!(proxy.check(&bearer(&key, "write", 1), NOW).now_or_never(), Some(Err(TokenError::Expired)));
    let agent = async {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        send_keys(&proxy.store, &key.jwks(), Some(6_000_000));
    };
    let header = bearer(&key, "write", 2000);
    assert_eq!(tokio::join!(proxy.check(&header, NOW), agent).0, Ok(()));
}

#[tokio::test]
async fn flood_of_bad_tokens_does_not_queue_before_another_callers_token() {
    let (proxy, key) = Fixture::with_key();
    let bad = bearer(&TestKey::generate("EdDSA", "old"), "write", 2000);
    for _ in 0..200 {
        let (proxy, bad) = (Arc::clone(&proxy), bad.clone());
        tokio::spawn(async move { proxy.check(&bad, NOW).await });
    }
    let other =
        (1..1000).map(PeerBucket::of).find(|bucket| bucket.index() != PeerBucket::of(0).index()).unwrap();
    let good = tokio::spawn(async move {
        assert_eq!(proxy.check_from(other, &bearer(&key, "write", 2000), NOW).await, Ok(()));
        proxy.verifications()
    });
    assert!(good.await.unwrap() < 10);
}

#[tokio::test]
async fn cache_evicts_only_unused_tokens() {
    let (proxy, key) = Fixture::with_key();
    let large = |number: u64| bearer(&key, &format!("write {}", "a".repeat(11_000)), 2000 + number);
    let used = bearer(&key, "write", 2000);
    for number in (0..300).chain([0]) {
        assert_eq!([proxy.check(&large(number), NOW).await, proxy.check(&used, NOW).await], [Ok(()); 2]);
    }
    assert_eq!(proxy.verifications(), 302);
}
