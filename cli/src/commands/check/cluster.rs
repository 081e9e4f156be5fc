//! `sealane check --pre --kube-context`: whether Sealane can be installed in a Kubernetes cluster, with the user's
//! permissions.

use super::report::{Check, Group, Outcome};
use crate::install::Platform;
use crate::k8s::tools::NAMESPACE;
use crate::k8s::{Access, in_time};
use anyhow::anyhow;
use http::{HeaderMap, Request, header};
use jiff::fmt::rfc2822::DateTimeParser;
use k8s_openapi::api::authorization::v1::{
    ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec,
};
use k8s_openapi::apimachinery::pkg::version::Info;
use kube::api::PostParams;
use kube::client::Body;
use kube::{Api, Client};
use sealane_agent_k8s::why;
use sealane_core::time::Millis;
use sealane_trust::clock;
use serde_json::Value;

/// The oldest minor version of Kubernetes 1 that Sealane is tested with.
const MINOR: u32 = 31;
/// The tolerated clock skew. ServiceAccount tokens and certificates are valid only from their time of issue.
const CLOCK_OFF_MS: u64 = 10_000;
/// The resources that the charts create: API group, resource, and whether it is namespaced.
const CREATED: [(&str, &str, bool); 18] = [
    ("", "namespaces", false),
    ("apiextensions.k8s.io", "customresourcedefinitions", false),
    ("rbac.authorization.k8s.io", "clusterroles", false),
    ("rbac.authorization.k8s.io", "clusterrolebindings", false),
    ("admissionregistration.k8s.io", "mutatingwebhookconfigurations", false),
    ("admissionregistration.k8s.io", "validatingadmissionpolicies", false),
    ("scheduling.k8s.io", "priorityclasses", false),
    ("apps", "statefulsets", true),
    ("apps", "deployments", true),
    ("batch", "jobs", true),
    ("", "services", true),
    ("", "serviceaccounts", true),
    ("", "secrets", true),
    ("", "configmaps", true),
    ("networking.k8s.io", "networkpolicies", true),
    ("policy", "poddisruptionbudgets", true),
    ("rbac.authorization.k8s.io", "roles", true),
    ("rbac.authorization.k8s.io", "rolebindings", true),
];

/// Runs the preflight checks for a cluster. They change nothing.
pub(super) async fn groups(access: &Access) -> Vec<Group> {
    let client = match access.client().await {
        Ok(client) => client,
        Err(error) => {
            let hint = "`kubectl config get-contexts` lists the available contexts";
            return vec![group("cluster", vec![Check::failed(format!("{error:#}"), hint)])];
        }
    };
    let version = match answer(client.apiserver_version()).await {
        Ok(version) => version,
        Err(why) => {
            let found = format!("the API server is not responding: {why}");
            let hint = "check that kubectl reaches it with the same context";
            return vec![group("cluster", vec![Check::failed(found, hint)])];
        }
    };
    let mut cluster = vec![age(&version)];
    cluster.extend(time(&client).await.map(|theirs| apart("the API server", theirs, clock::now())));
    cluster.push(dns(&client).await);
    cluster.extend(platform(&client).await);
    vec![group("cluster", cluster), group("rights", vec![rights(&client).await])]
}

fn group(name: &'static str, checks: Vec<Check>) -> Group {
    Group { name, checks }
}

async fn answer<T>(request: impl Future<Output = Result<T, kube::Error>>) -> Result<T, String> {
    match in_time(request).await {
        Ok(answer) => answer.map_err(|error| why(&error)),
        Err(late) => Err(format!("{late:#}")),
    }
}

fn age(version: &Info) -> Check {
    // Cloud providers report minor versions such as `31+`.
    let number = |text: &str| text.trim_end_matches(|c: char| !c.is_ascii_digit()).parse::<u32>().ok();
    let text = &version.git_version;
    match (number(&version.major), number(&version.minor)) {
        (Some(1), Some(minor)) if minor < MINOR => Check::failed(
            format!("the cluster runs Kubernetes {text}"),
            format!("Sealane needs 1.{MINOR} or newer: upgrade the cluster first"),
        ),
        _ => Check::passed(format!("the cluster runs Kubernetes {text}")),
    }
}

/// The API server's time; `None` if a proxy strips the Date header.
async fn time(client: &Client) -> Option<Millis> {
    let request = Request::get("/version").body(Body::empty()).ok()?;
    let response = answer(client.send(request)).await.ok()?;
    date(response.headers())
}

fn date(headers: &HeaderMap) -> Option<Millis> {
    let text = headers.get(header::DATE)?.to_str().ok()?;
    let time = DateTimeParser::new().parse_timestamp(text).ok()?;
    u64::try_from(time.as_millisecond()).ok().map(Millis)
}

/// Compares another clock with this machine's.
pub(super) fn apart(whose: &str, theirs: Millis, ours: Millis) -> Check {
    let off = theirs.0.abs_diff(ours.0);
    if off <= CLOCK_OFF_MS {
        return Check::passed(format!("the clocks of {whose} and of this machine are in sync"));
    }
    let way = if ours > theirs { "behind" } else { "ahead of" };
    Check::warning(
        format!("the clock of {whose} is {} s {way} that of this machine", off / 1_000),
        "synchronize the wrong clock by NTP: clusters whose clocks differ do not accept each other's new certificates",
    )
}

async fn dns(client: &Client) -> Check {
    let path = "/api/v1/namespaces/kube-system/services/kube-dns";
    let request = Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError);
    let found = match request {
        Ok(request) => answer(client.request::<Value>(request)).await,
        Err(error) => Err(why(&error)),
    };
    match found {
        Ok(_) => Check::passed("the cluster has a DNS server, behind the Service kube-system/kube-dns"),
        Err(why) => Check::warning(
            format!("the cluster's DNS server is not found: {why}"),
            "configure the DNS server to resolve clusterset.local: `sealane dns plan` shows how",
        ),
    }
}

/// Reports the known limitations of the cluster's platform.
async fn platform(client: &Client) -> Vec<Check> {
    let detected = Platform::detect(async |path| {
        match in_time(client.request::<Value>(Request::get(path).body(Vec::new())?)).await? {
            Ok(response) => Ok(Some(response)),
            Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => Ok(None),
            Err(error) => Err(anyhow!(why(&error))),
        }
    });
    let limitations = match detected.await {
        Ok(platform) => platform.limitations,
        Err(error) => return vec![Check::warning(format!("cannot detect the platform: {error:#}"), "")],
    };
    if limitations.is_empty() {
        return vec![Check::passed("the platform has no known limitation")];
    }
    let checks = limitations.into_iter().map(|limitation| {
        let outcome = if limitation.blocks_install() { Outcome::Failed } else { Outcome::Warning };
        Check::of(outcome, limitation.cause(), limitation.remedy())
    });
    checks.collect()
}

/// Checks that the user may create everything in the charts.
async fn rights(client: &Client) -> Check {
    let reviews: Api<SelfSubjectAccessReview> = Api::all(client.clone());
    let mut missing = Vec::new();
    for (group, resource, namespaced) in CREATED {
        let review = review(group, resource, namespaced);
        match answer(reviews.create(&PostParams::default(), &review)).await {
            Ok(answer) if answer.status.as_ref().is_some_and(|status| status.allowed) => {}
            Ok(_) => missing.push(resource),
            Err(why) => {
                return Check::warning(format!("the API server does not report your permissions: {why}"), "");
            }
        }
    }
    if missing.is_empty() {
        return Check::passed("you have permission to create everything that the charts install");
    }
    Check::failed(
        format!("you lack permission to create {}", missing.join(", ")),
        "ask somebody with these permissions to install Sealane, or give them the manifests of `sealane \
         cluster add --dry-run`",
    )
}

fn review(group: &str, resource: &str, namespaced: bool) -> SelfSubjectAccessReview {
    let attributes = ResourceAttributes {
        group: Some(group.to_owned()),
        resource: Some(resource.to_owned()),
        verb: Some("create".to_owned()),
        namespace: namespaced.then(|| NAMESPACE.to_owned()),
        ..ResourceAttributes::default()
    };
    let spec = SelfSubjectAccessReviewSpec {
        resource_attributes: Some(attributes),
        ..SelfSubjectAccessReviewSpec::default()
    };
    SelfSubjectAccessReview { spec, ..SelfSubjectAccessReview::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    #[test]
    fn an_old_cluster_is_refused_however_its_cloud_writes_the_version() {
        let of = |major: &str, minor: &str| {
            age(&Info { major: major.to_owned(), minor: minor.to_owned(), ..Info::default() }).result
        };
        assert_eq!([of("1", "30"), of("1", "30+")], [Outcome::Failed; 2]);
        assert_eq!([of("1", "31+"), of("1", "40"), of("", "")], [Outcome::Passed; 3]);
    }

    #[test]
    fn the_clock_that_is_behind_is_named() {
        let date = date(&HeaderMap::from_iter([(
            header::DATE,
            HeaderValue::from_static("Sat, 21 Nov 2026 00:00:00 GMT"),
        )]));
        let theirs = date.unwrap();
        assert_eq!(apart("the API server", theirs, Millis(theirs.0 + 900)).result, Outcome::Passed);
        let behind = apart("the API server", theirs, Millis(theirs.0 + 60_000));
        assert!(behind.found.contains("API server is 60 s behind"), "{behind:?}");
        assert!(apart("the API server", theirs, Millis(theirs.0 - 60_000)).found.contains("60 s ahead of"));
    }
}
