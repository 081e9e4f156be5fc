//! The Admission object of a cluster that `sealane cluster add` installs. Terraform and GitOps admit clusters with the same
//! object. It lives in the federation servers' namespace, and the servers reconcile it once it is written.
//!
//! Invariant: an Admission that another writer created is never changed. The servers admit the cluster before its Admission
//! is written, so a user who may not write Admissions is not blocked.

use super::lanes::{FIELD_MANAGER, is_managed};
use super::membership::get_optional;
use super::steps::step;
use crate::install::cluster_add::AddArgs;
use crate::k8s::hub::{HubCluster, ServerAccess};
use crate::k8s::tools::{KubectlCluster, NAMESPACE, ProgramFailure};
use anyhow::{Result, bail, ensure};
use sealane_api::Clusters;
use sealane_client::output::print_progress;
use sealane_core::labels::MANAGED_BY;
use sealane_core::name::ClusterName;
use sealane_core::state::NamespaceGrant;
use sealane_proto::federation::v1::add_cluster_request::Issuer;
use serde_json::{Value, json};

/// The resource name of Admission objects, for kubectl.
pub(super) const ADMISSION_RESOURCE: &str = "admissions.sealane.dev";
/// Makes kubectl show an object's field managers.
const SHOW_MANAGED_FIELDS: &str = "--show-managed-fields";

/// Rejects a `sealane cluster add` that the servers would revert, because the cluster's existing Admission contradicts it.
///
/// # Errors
/// Fails with advice on such a conflict, or if the servers do not respond.
pub(super) async fn ensure_no_conflict(
    servers: ServerAccess<'_>,
    args: &AddArgs,
    issuer: &Issuer,
) -> Result<()> {
    let ServerAccess::Kubernetes(hub) = servers else { return Ok(()) };
    let Some(object) = get_if_visible(hub.cluster(), &args.name).await? else { return Ok(()) };
    let unsupported_option = manifest(args, issuer, &servers.clusters().await?).err();
    check_conflict(hub.cluster().name(), args, &object, unsupported_option)
}

/// The Admission that `sealane cluster add` would write, if any.
pub(super) async fn planned(
    servers: ServerAccess<'_>,
    args: &AddArgs,
    issuer: &Issuer,
) -> Result<Option<Value>> {
    let ServerAccess::Kubernetes(hub) = servers else { return Ok(None) };
    if get_if_visible(hub.cluster(), &args.name).await?.is_some_and(|object| !is_managed(&object)) {
        return Ok(None);
    }
    Ok(manifest(args, issuer, &servers.clusters().await?).ok())
}

/// Writes the cluster's Admission, if the servers are reached by `--federation-context`. If the servers' cluster refuses it,
/// prints why.
pub(super) async fn write(servers: ServerAccess<'_>, args: &AddArgs, issuer: &Issuer) -> Result<()> {
    let ServerAccess::Kubernetes(hub) = servers else { return Ok(()) };
    step("write the cluster's Admission for the servers", async {
        let context = hub.cluster().name();
        match manifest(args, issuer, &servers.clusters().await?) {
            Ok(object) => warn_if_refused(put(hub.cluster(), &args.name, object).await, |stderr| {
                not_written_message(context, stderr)
            }),
            Err(option) => {
                print_progress(&format!(
                    "  no Admission is written, because an Admission cannot express {option}"
                ));
                Ok(())
            }
        }
    })
    .await
}

/// Deletes the Admission of a removed cluster, if `sealane cluster add` wrote it. Otherwise a later federation in that
/// namespace would admit the cluster.
///
/// # Errors
/// Fails if kubectl cannot run.
pub(crate) async fn delete_managed(hub: &HubCluster, name: &ClusterName) -> Result<()> {
    let cluster = hub.cluster();
    let deletion = async {
        match get_optional(cluster, &[ADMISSION_RESOURCE, name.as_str(), SHOW_MANAGED_FIELDS]).await? {
            Some(object) if is_managed(&object) => delete(cluster, name).await,
            _ => Ok(()),
        }
    };
    warn_if_refused(deletion.await, |stderr| {
        let context = cluster.name();
        format!("cannot delete the Admission {name} in the context {context}, if there is one: {stderr}")
    })
}

/// The cluster's Admission, if it exists and the user may read it.
async fn get_if_visible(hub: &KubectlCluster, name: &ClusterName) -> Result<Option<Value>> {
    match get_optional(hub, &[ADMISSION_RESOURCE, name.as_str(), SHOW_MANAGED_FIELDS]).await {
        Err(error) if error.is::<ProgramFailure>() => Ok(None),
        seen => seen,
    }
}

async fn put(hub: &KubectlCluster, name: &ClusterName, mut object: Value) -> Result<()> {
    // Wait for the Admission CRD, which the servers' cluster may have received only a moment ago. Ignore errors: the next
    // steps report missing permissions better.
    let crd = format!("customresourcedefinition/{ADMISSION_RESOURCE}");
    let _ = hub.kubectl(&["wait", "--for=condition=Established", "--timeout=20s", &crd], b"").await;
    match get_optional(hub, &[ADMISSION_RESOURCE, name.as_str(), SHOW_MANAGED_FIELDS]).await? {
        Some(existing) if !is_managed(&existing) => {
            print_progress(&format!(
                "  the context {} already has an Admission {name} from another source. It is left \
                 unchanged, and the servers apply it",
                hub.name()
            ));
            return Ok(());
        }
        // Delete and recreate an Admission object that the servers refused. They refuse an Admission if its cluster was
        // removed after the object was created.
        Some(existing) if is_refused(&existing) => delete(hub, name).await?,
        _ => {}
    }
    object["metadata"]["labels"] = json!({MANAGED_BY: FIELD_MANAGER});
    let manager = format!("--field-manager={FIELD_MANAGER}");
    let kubectl_args = ["apply", "--server-side", &manager, "--filename=-"];
    hub.kubectl(&kubectl_args, object.to_string().as_bytes()).await.map(drop)
}

async fn delete(hub: &KubectlCluster, name: &ClusterName) -> Result<()> {
    hub.kubectl(&["delete", ADMISSION_RESOURCE, name.as_str(), "--ignore-not-found"], b"").await.map(drop)
}

/// Turns a kubectl failure into a printed warning.
fn warn_if_refused(done: Result<()>, message: impl FnOnce(&str) -> String) -> Result<()> {
    match done {
        Err(error) => match error.downcast_ref::<ProgramFailure>() {
            Some(refused) => {
                print_progress(&message(&refused.stderr));
                Ok(())
            }
            None => Err(error),
        },
        Ok(()) => Ok(()),
    }
}

/// The warning for an Admission that could not be written.
fn not_written_message(context: &str, stderr: &str) -> String {
    let why = if stderr.contains("no matches for kind") {
        "that cluster does not have the CRD. Install the chart sealane-crds there, and run this command again"
    } else if stderr.contains("has an unknown field") || stderr.contains("field not declared in schema") {
        "the CRD in that cluster is too old. Upgrade the chart sealane-crds there, and run this command again"
    } else {
        stderr
    };
    format!("  the cluster may join, but its Admission could not be written in the context {context}: {why}")
}

/// Whether the servers have set the condition Accepted to False.
fn is_refused(object: &Value) -> bool {
    let conditions = object["status"]["conditions"].as_array();
    conditions.into_iter().flatten().any(|c| c["type"] == "Accepted" && c["status"] == "False")
}

/// Rejects `sealane cluster add` if the existing Admission has `removed: true`, or cannot express one of the command's
/// options, or lacks its `--identities` or `--drained`. The servers apply the object within seconds, and the agent could join
/// before the object is replaced.
fn check_conflict(
    context: &str,
    args: &AddArgs,
    object: &Value,
    unsupported_option: Option<&str>,
) -> Result<()> {
    let name = &args.name;
    let delete =
        format!("`kubectl --context {context} --namespace {NAMESPACE} delete {ADMISSION_RESOURCE} {name}`");
    ensure!(
        object["spec"]["removed"] != true,
        "the Admission {name} in the context {context} has `removed: true`, so the servers would remove \
         the cluster again. Change that at the object's source, or delete the object: {delete}"
    );
    if let Some(option) = unsupported_option {
        bail!(
            "the servers apply the Admission {name} in the context {context}, which cannot express \
             {option}. Omit the option, or first delete the object, which removes no cluster: {delete}"
        );
    }
    let identities =
        object["spec"].get("identities").cloned().unwrap_or_else(|| json!(NamespaceGrant::all().namespaces));
    for (field, differs) in [
        ("identities", !args.identities.is_empty() && identities != json!(args.identities)),
        ("drained", args.drained && object["spec"]["drained"] != true),
    ] {
        ensure!(
            !differs,
            "the servers apply the Admission {name} in the context {context}, which would undo --{field}. Set \
             spec.{field} at the object's source, or first delete the object, which removes no cluster: {delete}"
        );
    }
    Ok(())
}

/// The Admission for this command line, or the option that an Admission cannot express. Default namespace patterns are
/// omitted.
fn manifest(args: &AddArgs, issuer: &Issuer, clusters: &Clusters) -> Result<Value, &'static str> {
    let name = args.name.as_str();
    // `--trust-domain` matters only for a new cluster: an existing member keeps its trust domain.
    if args.trust_domain.is_some() && !clusters.clusters.iter().any(|member| member.name == name) {
        return Err("--trust-domain");
    }
    let mut spec = json!({"subject": args.subject.as_str()});
    match issuer {
        Issuer::Keys(keys) => {
            spec["jwks"] = json!(String::from_utf8_lossy(&keys.jwks));
            if !keys.name.is_empty() {
                spec["issuer"] = json!(keys.name);
            }
        }
        Issuer::Discovery(discovery) if discovery.authorities.is_empty() => {
            spec["issuer"] = json!(discovery.url);
        }
        Issuer::Discovery(_) => return Err("--oidc-ca"),
    }
    let added = clusters.added.iter().find(|added| added.name == name);
    for (field, keys, clusters, default_grant) in [
        ("exports", &args.exports, added.map(|added| &added.exports), NamespaceGrant::exports()),
        ("imports", &args.imports, added.map(|added| &added.imports), NamespaceGrant::all()),
        ("identities", &args.identities, added.map(|added| &added.identities), NamespaceGrant::all()),
    ] {
        let patterns = if keys.is_empty() { clusters.unwrap_or(keys) } else { keys };
        if !patterns.is_empty() && *patterns != default_grant.namespaces {
            spec[field] = json!(patterns);
        }
    }
    if args.drained || added.is_some_and(|added| added.drained) {
        spec["drained"] = json!(true);
    }
    let metadata = json!({"name": name, "namespace": NAMESPACE});
    Ok(json!({"apiVersion": "sealane.dev/v1alpha1", "kind": "Admission", "metadata": metadata, "spec": spec}))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::install::cluster_add::DEFAULT_SUBJECT;
    use crate::install::fixtures::member;
    use anyhow::anyhow;
    use clap::Parser;
    use sealane_api::{Added, Freshness};
    use sealane_proto::federation::v1::add_cluster_request::{Discovery, GivenKeys};

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: AddArgs,
    }

    fn args(more: &[&str]) -> AddArgs {
        let line = ["add", "east", "--kube-context", "east"];
        Line::try_parse_from(line.iter().chain(more)).unwrap().args
    }

    fn keys(name: &str) -> Issuer {
        Issuer::Keys(GivenKeys { name: name.to_owned(), jwks: b"{\"keys\":[]}".to_vec() })
    }

    /// Builds a cluster list as the servers return it, in which the cluster `east` may export from these namespaces.
    fn known(members: &[&str], exports: &[&str]) -> Clusters {
        let added = Added {
            name: "east".to_owned(),
            member: !members.is_empty(),
            trust_domain: "east.test".to_owned(),
            exports: exports.iter().map(|&pattern| pattern.to_owned()).collect(),
            imports: vec!["*".to_owned()],
            identities: vec!["*".to_owned()],
            drained: false,
            issuer: None,
            fetched: false,
            keys: Vec::new(),
            subject: DEFAULT_SUBJECT.to_owned(),
            last_joined: None,
            declared: false,
        };
        Clusters {
            freshness: Freshness { revision: "1.9".to_owned(), age_ms: Some(0), leader: Some(1) },
            clusters: members.iter().map(|name| member(name, &[])).collect(),
            added: vec![added],
            next: None,
        }
    }

    #[test]
    fn admission_reflects_flags_and_server_state() {
        let default_grant = known(&[], &["*", "!kube-*", "!sealane-system"]);
        let object = manifest(&args(&[]), &keys(""), &default_grant).unwrap();
        let expected = json!({
            "apiVersion": "sealane.dev/v1alpha1", "kind": "Admission",
            "metadata": {"name": "east", "namespace": "sealane-system"},
            "spec": {"subject": DEFAULT_SUBJECT, "jwks": "{\"keys\":[]}"},
        });
        assert_eq!(object, expected);

        let spec = |more: &[&str], issuer: &Issuer, exports: &[&str]| {
            manifest(&args(more), issuer, &known(&[], exports)).unwrap()["spec"].clone()
        };
        let fetched = Discovery { url: "https://a.example".to_owned(), authorities: Vec::new() };
        let fetched = spec(&[], &Issuer::Discovery(fetched), &["shop"]);
        let expected =
            json!({"subject": DEFAULT_SUBJECT, "issuer": "https://a.example", "exports": ["shop"]});
        assert_eq!(fetched, expected, "a second run keeps what the first one said");
        let more = ["--exports", "cart", "--imports", "shop", "--subject", "me"];
        let with_keys = spec(&more, &keys("https://b.example"), &["shop"]);
        let expected = json!({
            "subject": "me", "issuer": "https://b.example", "jwks": "{\"keys\":[]}",
            "exports": ["cart"], "imports": ["shop"],
        });
        assert_eq!(with_keys, expected);
    }

    #[test]
    fn an_admission_keeps_the_identity_grant_and_the_drain() {
        let limited = args(&["--identities", "shop", "--drained"]);
        let mut clusters = known(&[], &["*"]);
        let object = manifest(&limited, &keys(""), &clusters).unwrap();
        assert_eq!(
            (&object["spec"]["identities"], &object["spec"]["drained"]),
            (&json!(["shop"]), &json!(true))
        );
        (clusters.added[0].identities, clusters.added[0].drained) = (vec!["shop".to_owned()], true);
        assert_eq!(manifest(&args(&[]), &keys(""), &clusters).unwrap(), object, "a second run keeps both");
        assert!(check_conflict("hub", &limited, &object, None).is_ok());
        for (spec, option) in
            [(json!({"drained": true}), "--identities"), (json!({"identities": ["shop"]}), "--drained")]
        {
            let conflict =
                check_conflict("hub", &limited, &json!({ "spec": spec }), None).unwrap_err().to_string();
            assert!(conflict.contains(&format!("would undo {option}.")), "{conflict}");
        }
    }

    #[test]
    fn unsupported_option_is_named() {
        let own = Discovery { url: "https://a.example".to_owned(), authorities: vec![vec![1]] };
        let of = |more: &[&str], issuer: &Issuer, members: &[&str]| {
            manifest(&args(more), issuer, &known(members, &["*"])).err()
        };
        assert_eq!(of(&[], &Issuer::Discovery(own), &[]), Some("--oidc-ca"));
        let domain = ["--trust-domain", "a.test"];
        assert_eq!(of(&domain, &keys(""), &["west"]), Some("--trust-domain"));
        assert_eq!(of(&domain, &keys(""), &["east"]), None, "a member keeps its own");
    }

    #[test]
    fn conflicting_admission_is_rejected_with_advice() {
        let check = |spec: Value, unsupported_option| {
            let object = json!({ "spec": spec });
            check_conflict("hub", &args(&[]), &object, unsupported_option).map_err(|error| error.to_string())
        };
        assert_eq!(check(json!({"jwks": "a", "removed": false}), None), Ok(()));
        let way_out = "`kubectl --context hub --namespace sealane-system delete admissions.sealane.dev east`";
        let removed = check(json!({"removed": true}), None).unwrap_err();
        assert!(removed.contains("`removed: true`") && removed.ends_with(way_out), "{removed}");
        let unsupported_option = check(json!({"jwks": "a"}), Some("--oidc-ca")).unwrap_err();
        assert!(
            unsupported_option.contains("cannot express --oidc-ca") && unsupported_option.ends_with(way_out),
            "{unsupported_option}"
        );
    }

    #[test]
    fn only_unaccepted_admission_is_recreated() {
        let object =
            |status: &str| json!({"status": {"conditions": [{"type": "Accepted", "status": status}]}});
        assert!(is_refused(&object("False")));
        assert!(!is_refused(&object("True")) && !is_refused(&json!({})));
    }

    #[test]
    fn refused_admission_write_does_not_block_install() {
        let refused =
            |stderr: &str| ProgramFailure { program: "kubectl", code: Some(1), stderr: stderr.to_owned() };
        let forbidden = "Error from server (Forbidden): admissions.sealane.dev is forbidden";
        assert!(
            warn_if_refused(Err(refused(forbidden).into()), |stderr| not_written_message("hub", stderr))
                .is_ok()
        );
        assert!(warn_if_refused(Err(anyhow!("kubectl is missing")), str::to_owned).is_err());
        assert!(not_written_message("hub", forbidden).ends_with(forbidden));
        let older = "error: resource mapping not found: no matches for kind \"Admission\" in version";
        assert!(not_written_message("hub", older).contains("Install the chart sealane-crds there"));
        let outdated = "spec: Invalid value: has an unknown field, or a field without a value";
        assert!(not_written_message("hub", outdated).contains("Upgrade the chart sealane-crds there"));
    }
}
