//! The Admission object of a cluster that `sealane cluster add` installs. Terraform and GitOps admit clusters with the same
//! object. It lives in the servers' namespace, and they reconcile it from then on.
//!
//! Invariant: an object that somebody else wrote is never changed. The servers admit the cluster before the object exists,
//! so a user who may not write one is not blocked.

use super::lanes::{MANAGER, is_own};
use super::membership::found;
use super::{say, step};
use crate::install::cluster_add::AddArgs;
use crate::k8s::hub::{Hub, Servers};
use crate::k8s::tools::{Cluster, NAMESPACE, Refused};
use anyhow::{Result, bail, ensure};
use sealane_api::Clusters;
use sealane_core::labels::MANAGED_BY;
use sealane_core::name::ClusterName;
use sealane_core::state::Grant;
use sealane_proto::federation::v1::add_cluster_request::Issuer;
use serde_json::{Value, json};

/// The resource name for kubectl.
pub(super) const KIND: &str = "admissions.sealane.dev";
/// Makes kubectl show an object's field managers.
const WRITERS: &str = "--show-managed-fields";

/// Rejects a command that the servers would revert, because the cluster's Admission contradicts it.
///
/// # Errors
/// Fails with advice on such a conflict, or if the servers do not respond.
pub(super) async fn ensure_followed(servers: Servers<'_>, args: &AddArgs, issuer: &Issuer) -> Result<()> {
    let Servers::Kubernetes(hub) = servers else { return Ok(()) };
    let Some(object) = seen(hub.cluster(), &args.name).await? else { return Ok(()) };
    let unsaid = manifest(args, issuer, &servers.clusters().await?).err();
    agree(hub.cluster().name(), &args.name, &object, unsaid)
}

/// The object that the command would write, if any.
pub(super) async fn planned(servers: Servers<'_>, args: &AddArgs, issuer: &Issuer) -> Result<Option<Value>> {
    let Servers::Kubernetes(hub) = servers else { return Ok(None) };
    if seen(hub.cluster(), &args.name).await?.is_some_and(|object| !is_own(&object)) {
        return Ok(None);
    }
    Ok(manifest(args, issuer, &servers.clusters().await?).ok())
}

/// Writes the object, if the servers are reached by `--federation-context`. If their cluster refuses it, prints why.
pub(super) async fn write(servers: Servers<'_>, args: &AddArgs, issuer: &Issuer) -> Result<()> {
    let Servers::Kubernetes(hub) = servers else { return Ok(()) };
    step("write the cluster's Admission for the servers", async {
        let context = hub.cluster().name();
        match manifest(args, issuer, &servers.clusters().await?) {
            Ok(object) => told(put(hub.cluster(), &args.name, object).await, |said| unwritten(context, said)),
            Err(option) => {
                say(&format!("  no Admission is written, because an Admission cannot express {option}"));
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
pub(crate) async fn forget(hub: &Hub, name: &ClusterName) -> Result<()> {
    let cluster = hub.cluster();
    let forgotten = async {
        match found(cluster, &[KIND, name.as_str(), WRITERS]).await? {
            Some(object) if is_own(&object) => delete(cluster, name).await,
            _ => Ok(()),
        }
    };
    told(forgotten.await, |said| {
        let context = cluster.name();
        format!("cannot delete the Admission {name} in the context {context}, if there is one: {said}")
    })
}

/// The object, if it exists and the user may read it.
async fn seen(hub: &Cluster, name: &ClusterName) -> Result<Option<Value>> {
    match found(hub, &[KIND, name.as_str(), WRITERS]).await {
        Err(error) if error.is::<Refused>() => Ok(None),
        seen => seen,
    }
}

async fn put(hub: &Cluster, name: &ClusterName, mut object: Value) -> Result<()> {
    // The hub may have got the CRD only a moment ago. Ignore errors: the next steps report missing permissions better.
    let crd = format!("customresourcedefinition/{KIND}");
    let _ = hub.kubectl(&["wait", "--for=condition=Established", "--timeout=20s", &crd], b"").await;
    match found(hub, &[KIND, name.as_str(), WRITERS]).await? {
        Some(known) if !is_own(&known) => {
            say(&format!(
                "  the context {} already has an Admission {name} from another source. It is left \
                 unchanged, and the servers apply it",
                hub.name()
            ));
            return Ok(());
        }
        // Recreate it: the servers refuse a cluster that was removed after its object was created.
        Some(known) if is_refused(&known) => delete(hub, name).await?,
        _ => {}
    }
    object["metadata"]["labels"] = json!({MANAGED_BY: MANAGER});
    let manager = format!("--field-manager={MANAGER}");
    let words = ["apply", "--server-side", &manager, "--filename=-"];
    hub.kubectl(&words, object.to_string().as_bytes()).await.map(drop)
}

async fn delete(hub: &Cluster, name: &ClusterName) -> Result<()> {
    hub.kubectl(&["delete", KIND, name.as_str(), "--ignore-not-found"], b"").await.map(drop)
}

/// Turns a refusal by the cluster into a warning.
fn told(done: Result<()>, tell: impl FnOnce(&str) -> String) -> Result<()> {
    match done {
        Err(error) => match error.downcast_ref::<Refused>() {
            Some(refused) => {
                say(&tell(&refused.said));
                Ok(())
            }
            None => Err(error),
        },
        Ok(()) => Ok(()),
    }
}

/// The warning for an object that could not be written.
fn unwritten(context: &str, said: &str) -> String {
    let why = if said.contains("no matches for kind") {
        "that cluster does not have the CRD. Install the chart sealane-crds there, and run this command again"
    } else {
        said
    };
    format!("  the cluster may join, but its Admission could not be written in the context {context}: {why}")
}

/// Whether the servers have set the condition Accepted to False.
fn is_refused(object: &Value) -> bool {
    let conditions = object["status"]["conditions"].as_array();
    conditions.into_iter().flatten().any(|c| c["type"] == "Accepted" && c["status"] == "False")
}

/// Checks the command against an existing object.
fn agree(context: &str, name: &ClusterName, object: &Value, unsaid: Option<&str>) -> Result<()> {
    let delete = format!("`kubectl --context {context} --namespace {NAMESPACE} delete {KIND} {name}`");
    ensure!(
        object["spec"]["removed"] != true,
        "the Admission {name} in the context {context} has `removed: true`, so the servers would remove \
         the cluster again. Change that at the object's source, or delete the object: {delete}"
    );
    if let Some(option) = unsaid {
        bail!(
            "the servers apply the Admission {name} in the context {context}, which cannot express \
             {option}. Omit the option, or first delete the object, which removes no cluster: {delete}"
        );
    }
    Ok(())
}

/// The object for this command line, or the option that an Admission cannot express. Default patterns are omitted.
fn manifest(args: &AddArgs, issuer: &Issuer, known: &Clusters) -> Result<Value, &'static str> {
    let name = args.name.as_str();
    // An existing member keeps its trust domain.
    if args.trust_domain.is_some() && !known.clusters.iter().any(|member| member.name == name) {
        return Err("--trust-domain");
    }
    let mut spec = json!({"subject": args.subject.as_str()});
    match issuer {
        Issuer::Keys(given) => {
            spec["jwks"] = json!(String::from_utf8_lossy(&given.jwks));
            if !given.name.is_empty() {
                spec["issuer"] = json!(given.name);
            }
        }
        Issuer::Discovery(discovery) if discovery.authorities.is_empty() => {
            spec["issuer"] = json!(discovery.url);
        }
        Issuer::Discovery(_) => return Err("--oidc-ca"),
    }
    let added = known.added.iter().find(|added| added.name == name);
    for (field, given, known, usual) in [
        ("exports", &args.exports, added.map(|added| &added.exports), Grant::exports()),
        ("imports", &args.imports, added.map(|added| &added.imports), Grant::all()),
    ] {
        let patterns = if given.is_empty() { known.unwrap_or(given) } else { given };
        if !patterns.is_empty() && *patterns != usual.namespaces {
            spec[field] = json!(patterns);
        }
    }
    let metadata = json!({"name": name, "namespace": NAMESPACE});
    Ok(json!({"apiVersion": "sealane.dev/v1alpha1", "kind": "Admission", "metadata": metadata, "spec": spec}))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::install::cluster_add::AGENT;
    use crate::install::lanes::tests::member;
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

    /// The servers' cluster list, with a cluster that may export these namespaces.
    fn known(members: &[&str], exports: &[&str]) -> Clusters {
        let added = Added {
            name: "east".to_owned(),
            member: !members.is_empty(),
            trust_domain: "east.test".to_owned(),
            exports: exports.iter().map(|&pattern| pattern.to_owned()).collect(),
            imports: vec!["*".to_owned()],
            issuer: None,
            fetched: false,
            keys: Vec::new(),
            subject: AGENT.to_owned(),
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
    fn the_object_says_what_the_command_line_and_the_servers_say() {
        let usual = known(&[], &["*", "!kube-*", "!sealane-system"]);
        let object = manifest(&args(&[]), &keys(""), &usual).unwrap();
        let expected = json!({
            "apiVersion": "sealane.dev/v1alpha1", "kind": "Admission",
            "metadata": {"name": "east", "namespace": "sealane-system"},
            "spec": {"subject": AGENT, "jwks": "{\"keys\":[]}"},
        });
        assert_eq!(object, expected);

        let spec = |more: &[&str], issuer: &Issuer, exports: &[&str]| {
            manifest(&args(more), issuer, &known(&[], exports)).unwrap()["spec"].clone()
        };
        let fetched = Discovery { url: "https://a.example".to_owned(), authorities: Vec::new() };
        let fetched = spec(&[], &Issuer::Discovery(fetched), &["shop"]);
        let expected = json!({"subject": AGENT, "issuer": "https://a.example", "exports": ["shop"]});
        assert_eq!(fetched, expected, "a second run keeps what the first one said");
        let more = ["--exports", "cart", "--imports", "shop", "--subject", "me"];
        let given = spec(&more, &keys("https://b.example"), &["shop"]);
        let expected = json!({
            "subject": "me", "issuer": "https://b.example", "jwks": "{\"keys\":[]}",
            "exports": ["cart"], "imports": ["shop"],
        });
        assert_eq!(given, expected);
    }

    #[test]
    fn what_no_object_can_state_is_named() {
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
    fn what_the_servers_would_undo_is_refused_with_the_way_out() {
        let check = |spec: Value, unsaid| {
            let object = json!({ "spec": spec });
            agree("hub", &args(&[]).name, &object, unsaid).map_err(|error| error.to_string())
        };
        assert_eq!(check(json!({"jwks": "a", "removed": false}), None), Ok(()));
        let way_out = "`kubectl --context hub --namespace sealane-system delete admissions.sealane.dev east`";
        let removed = check(json!({"removed": true}), None).unwrap_err();
        assert!(removed.contains("`removed: true`") && removed.ends_with(way_out), "{removed}");
        let unsaid = check(json!({"jwks": "a"}), Some("--oidc-ca")).unwrap_err();
        assert!(unsaid.contains("what --oidc-ca does") && unsaid.ends_with(way_out), "{unsaid}");
    }

    #[test]
    fn only_an_object_that_the_servers_do_not_follow_is_created_anew() {
        let object =
            |status: &str| json!({"status": {"conditions": [{"type": "Accepted", "status": status}]}});
        assert!(is_refused(&object("False")));
        assert!(!is_refused(&object("True")) && !is_refused(&json!({})));
    }

    #[test]
    fn a_cluster_that_refuses_the_object_holds_nobody_up() {
        let refused = |said: &str| Refused { program: "kubectl", code: Some(1), said: said.to_owned() };
        let forbidden = "Error from server (Forbidden): admissions.sealane.dev is forbidden";
        assert!(told(Err(refused(forbidden).into()), |said| unwritten("hub", said)).is_ok());
        assert!(told(Err(anyhow!("kubectl is missing")), str::to_owned).is_err());
        assert!(unwritten("hub", forbidden).ends_with(forbidden));
        let older = "error: resource mapping not found: no matches for kind \"Admission\" in version";
        assert!(unwritten("hub", older).contains("Install the chart sealane-crds there"));
    }
}
