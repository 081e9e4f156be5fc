//! Finds the pod to which a ServiceAccount token is bound. Pure.

use data_encoding::BASE64URL_NOPAD;
use k8s_openapi::api::authentication::v1::TokenReviewStatus;
use sealane_core::name::{NameError, Namespace, PodKey, PodUid, ServiceAccount};
use sealane_trust::oidc::MAX_TOKEN;
use serde::Deserialize;

/// The prefix of ServiceAccount user names in the API server.
const SERVICE_ACCOUNT_USER_PREFIX: &str = "system:serviceaccount:";
/// The keys under which a TokenReview names the token's pod.
const POD_NAME_EXTRA_KEY: &str = "authentication.kubernetes.io/pod-name";
const POD_UID_EXTRA_KEY: &str = "authentication.kubernetes.io/pod-uid";

/// The pod and ServiceAccount that a token is bound to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PodBinding {
    /// The pod's namespace and name.
    pub(crate) pod: PodKey,
    /// The UID, which distinguishes pods of the same name.
    pub(crate) uid: PodUid,
    /// The pod's ServiceAccount.
    pub(crate) account: ServiceAccount,
}

#[derive(Deserialize)]
struct ServiceAccountClaims {
    aud: AudienceClaim,
    #[serde(rename = "kubernetes.io")]
    kubernetes: Option<KubernetesClaim>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum AudienceClaim {
    One(String),
    Several(Vec<String>),
}

#[derive(Deserialize)]
struct KubernetesClaim {
    namespace: String,
    pod: Option<ObjectRefClaim>,
    serviceaccount: ObjectRefClaim,
}

#[derive(Deserialize)]
struct ObjectRefClaim {
    name: String,
    uid: String,
}

impl PodBinding {
    /// The pod that the token's claims name. The claims are not verified.
    pub(crate) fn from_unverified_token(token: &str, audience: &str) -> Result<Self, String> {
        let ServiceAccountClaims { aud, kubernetes } =
            claims(token).ok_or("this is not a ServiceAccount token issued through the kubelet")?;
        let found = match aud {
            AudienceClaim::One(one) => vec![one],
            AudienceClaim::Several(several) => several,
        };
        if !found.iter().any(|one| one == audience) {
            let found: String = found.join(", ").chars().take(200).collect();
            return Err(format!(
                "the ServiceAccount token has the audience {found:?}: set {audience:?} as the `audience` \
                 of the pod's projected token"
            ));
        }
        let Some(KubernetesClaim { namespace, pod: Some(pod), serviceaccount }) = kubernetes else {
            return Err(
                "the ServiceAccount token belongs to no pod: use a projected token of the pod".to_owned()
            );
        };
        PodBinding::new(&namespace, pod.name, &pod.uid, &serviceaccount.name).map_err(|e| e.to_string())
    }

    /// The pod according to the API server's TokenReview.
    pub(crate) fn from_token_review(status: &TokenReviewStatus, audience: &str) -> Result<Self, String> {
        if status.authenticated != Some(true) {
            let why = status.error.as_deref().unwrap_or("no reason given");
            return Err(format!(
                "the API server does not accept the ServiceAccount token ({why}). A token becomes invalid \
                 when it expires, or when its pod or ServiceAccount is deleted"
            ));
        }
        if !status.audiences.iter().flatten().any(|one| one == audience) {
            return Err(format!(
                "the API server does not confirm that the ServiceAccount token is for {audience:?}"
            ));
        }
        let user = status.user.as_ref();
        let account = user.and_then(|user| {
            user.username.as_deref()?.strip_prefix(SERVICE_ACCOUNT_USER_PREFIX)?.split_once(':')
        });
        let extra = |name: &str| user.and_then(|user| user.extra.as_ref()?.get(name)?.first());
        let (Some((namespace, account)), Some(pod), Some(uid)) =
            (account, extra(POD_NAME_EXTRA_KEY), extra(POD_UID_EXTRA_KEY))
        else {
            return Err(
                "the API server does not report which pod the ServiceAccount token belongs to".to_owned()
            );
        };
        PodBinding::new(namespace, pod.clone(), uid, account).map_err(|e| e.to_string())
    }

    fn new(namespace: &str, name: String, uid: &str, account: &str) -> Result<Self, NameError> {
        // Validate the pod name: it appears in messages before the token that it came from is verified.
        let good = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'-' | b'.');
        if name.is_empty() || name.len() > 253 || !name.bytes().all(good) {
            let rule = "must have 1 to 253 characters, only a-z, 0-9, '-' and '.'";
            return Err(NameError { kind: "pod name", input: name.chars().take(80).collect(), rule });
        }
        let pod = PodKey { namespace: Namespace::parse(namespace)?, name: name.into() };
        Ok(PodBinding { pod, uid: PodUid::parse(uid)?, account: ServiceAccount::parse(account)? })
    }
}

/// Decodes the claims of a JWT without verifying its signature.
fn claims(token: &str) -> Option<ServiceAccountClaims> {
    if token.len() > MAX_TOKEN {
        return None;
    }
    let payload = BASE64URL_NOPAD.decode(token.split('.').nth(1)?.as_bytes()).ok()?;
    serde_json::from_slice(&payload).ok()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use serde_json::json;

    const AUDIENCE: &str = "sealane.dev/east.fed";

    /// An unsigned token with these claims.
    pub(crate) fn unsigned(claims: &serde_json::Value) -> String {
        format!("e30.{}.AA", BASE64URL_NOPAD.encode(claims.to_string().as_bytes()))
    }

    pub(crate) fn cart() -> PodBinding {
        PodBinding::new("shop", "cart-0".to_owned(), "u-1", "cart").unwrap()
    }

    #[test]
    fn a_token_names_the_pod_that_it_belongs_to() {
        let of_pod = json!({"namespace": "shop", "pod": {"name": "cart-0", "uid": "u-1"},
            "serviceaccount": {"name": "cart", "uid": "u-2"}, "warnafter": 1});
        let of_pod_called = |name: &str| {
            let mut other = of_pod.clone();
            other["pod"]["name"] = json!(name);
            other
        };
        let of_none = json!({"namespace": "shop", "serviceaccount": {"name": "cart", "uid": "u-2"}});
        let claimed = |aud: serde_json::Value, of: &serde_json::Value| {
            PodBinding::from_unverified_token(&unsigned(&json!({"aud": aud, "kubernetes.io": of})), AUDIENCE)
        };
        assert_eq!(claimed(json!([AUDIENCE]), &of_pod), Ok(cart()));
        assert_eq!(claimed(json!(AUDIENCE), &of_pod), Ok(cart()));
        let refused = [
            (claimed(json!(["https://kubernetes.default.svc"]), &of_pod), "set \"sealane.dev/east.fed\""),
            (claimed(json!([AUDIENCE]), &of_none), "belongs to no pod"),
            (
                PodBinding::from_unverified_token(&unsigned(&json!({"aud": AUDIENCE})), AUDIENCE),
                "belongs to no pod",
            ),
            (PodBinding::from_unverified_token("a.b", AUDIENCE), "is not a ServiceAccount token"),
            (claimed(json!(AUDIENCE), &of_pod_called("\u{1b}[2J")), "invalid pod name"),
            (
                PodBinding::from_unverified_token(&"a".repeat(MAX_TOKEN + 1), AUDIENCE),
                "is not a ServiceAccount token",
            ),
        ];
        for (refused, expected) in refused {
            let message = refused.unwrap_err();
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn token_review_must_confirm_token_audience_and_pod() {
        let status = |change: &[(&str, serde_json::Value)]| {
            let mut status = json!({"authenticated": true, "audiences": [AUDIENCE], "user": {
                "username": "system:serviceaccount:shop:cart", "extra": {POD_NAME_EXTRA_KEY: ["cart-0"], POD_UID_EXTRA_KEY: ["u-1"]}}});
            for (path, value) in change {
                *status.pointer_mut(path).unwrap() = value.clone();
            }
            PodBinding::from_token_review(&serde_json::from_value(status).unwrap(), AUDIENCE)
        };
        assert_eq!(status(&[]), Ok(cart()));
        let refused = [
            (status(&[("/authenticated", json!(false))]), "does not accept the ServiceAccount token"),
            // An API server authenticator that ignores audiences returns an empty audience list in the TokenReview. The
            // agent must reject the token then.
            (status(&[("/audiences", json!([]))]), "does not confirm that the ServiceAccount token is for"),
            (status(&[("/user/username", json!("admin"))]), "does not report which pod"),
            (status(&[("/user/extra", json!({}))]), "does not report which pod"),
        ];
        for (refused, expected) in refused {
            let message = refused.unwrap_err();
            assert!(message.contains(expected), "{message}");
        }
    }
}
