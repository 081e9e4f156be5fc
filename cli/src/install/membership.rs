//! Checks whether a cluster is already a member of a federation, so that a wrong context is reported before anything
//! changes.

use super::charts::AGENT_STATEFULSET;
use crate::k8s::hub::ServerAccess;
use crate::k8s::tools::{KubectlCluster, ProgramFailure};
use anyhow::{Result, bail, ensure};
use sealane_api::Cluster as Member;
use sealane_core::labels::{MANAGED_BY, MANAGER_NAME};
use sealane_core::name::ClusterName;
use serde_json::Value;

/// The ClusterProperty resource, for kubectl.
const CLUSTER_PROPERTY_RESOURCE: &str = "clusterproperties.about.k8s.io";
/// The ClusterProperty that holds a cluster's name in its ClusterSet.
const NAME_PROPERTY: &str = "cluster.clusterset.k8s.io";
/// The ClusterProperty that holds a cluster's ClusterSet, which is its federation.
const CLUSTERSET_PROPERTY: &str = "clusterset.k8s.io";

/// The agent's flag that names its federation. An agent that was removed from the federation still has this flag and its
/// identity.
const JOIN_FEDERATION_FLAG: &str = "--join-federation=";

/// A cluster's identity, as read from the cluster itself.
#[derive(Debug)]
struct ClusterSelfIdentity {
    /// The UID of the cluster's namespace kube-system, by which the servers identify the cluster.
    uid: String,
    /// The cluster's name, from its ClusterProperty.
    name: Option<String>,
    /// The cluster's federation, from its ClusterProperty or else from its agent.
    federation: Option<String>,
    /// Whether another product wrote the ClusterProperty that names the cluster's ClusterSet.
    is_foreign_clusterset: bool,
}

/// A cluster's own identity, and the federation's id and members.
#[derive(Debug)]
pub(super) struct MembershipState {
    own: ClusterSelfIdentity,
    federation: String,
    members: Vec<Member>,
}

impl MembershipState {
    /// Reads the cluster's own identity from its API server, and the federation's id and members from the servers.
    pub(super) async fn of(servers: ServerAccess<'_>, cluster: &KubectlCluster) -> Result<Self> {
        let uid = cluster.uid().await?;
        let name = property(cluster, NAME_PROPERTY).await?;
        let (federation, is_foreign_clusterset) =
            match get_optional(cluster, &[CLUSTER_PROPERTY_RESOURCE, CLUSTERSET_PROPERTY]).await? {
                Some(property) => {
                    (value(&property), property["metadata"]["labels"][MANAGED_BY] != MANAGER_NAME)
                }
                None => (
                    get_optional(cluster, &["statefulset", AGENT_STATEFULSET])
                        .await?
                        .as_ref()
                        .and_then(federation_of_agent),
                    false,
                ),
            };
        let own = ClusterSelfIdentity { uid, name, federation, is_foreign_clusterset };
        Ok(MembershipState {
            own,
            federation: servers.federation().await?,
            members: servers.clusters().await?.clusters,
        })
    }

    /// Rejects a cluster that belongs to another federation or is already a member under another name. Also rejects a name
    /// that another cluster has.
    pub(super) fn ensure_can_join(&self, cluster: &KubectlCluster, name: &ClusterName) -> Result<()> {
        ensure_same_federation(cluster.name(), &self.own, &self.federation)?;
        check_name(name.as_ref(), cluster.name(), &self.own, &self.members)
    }
}

/// The federation that a cluster's ClusterProperty names.
pub(super) async fn federation(cluster: &KubectlCluster) -> Result<Option<String>> {
    property(cluster, CLUSTERSET_PROPERTY).await
}

/// The value of a ClusterProperty.
async fn property(cluster: &KubectlCluster, name: &str) -> Result<Option<String>> {
    Ok(get_optional(cluster, &[CLUSTER_PROPERTY_RESOURCE, name]).await?.as_ref().and_then(value))
}

fn value(property: &Value) -> Option<String> {
    property["spec"]["value"].as_str().map(str::to_owned)
}

/// Gets an object with kubectl; `None` if it does not exist. A cluster that never was a member may not even have the
/// object's CRD.
pub(super) async fn get_optional(cluster: &KubectlCluster, args: &[&str]) -> Result<Option<Value>> {
    match cluster.get(args).await {
        Ok(object) => Ok(Some(object)),
        Err(error)
            if error.downcast_ref::<ProgramFailure>().is_some_and(|refused| is_absent(&refused.stderr)) =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// The federation in an agent's StatefulSet; `None` if it joins with a join token.
fn federation_of_agent(agent: &Value) -> Option<String> {
    let containers = agent["spec"]["template"]["spec"]["containers"].as_array()?;
    let mut arguments = containers.iter().filter_map(|container| container["args"].as_array()).flatten();
    arguments.find_map(|argument| argument.as_str()?.strip_prefix(JOIN_FEDERATION_FLAG).map(str::to_owned))
}

/// Whether kubectl's error means that the object or its kind does not exist.
fn is_absent(stderr: &str) -> bool {
    stderr.contains("(NotFound)") || stderr.contains("the server doesn't have a resource type")
}

/// Rejects a cluster that belongs to another federation, which the installation would make it leave silently. Also rejects a
/// cluster in another product's ClusterSet, because its agent would refuse to join.
fn ensure_same_federation(context: &str, own: &ClusterSelfIdentity, federation: &str) -> Result<()> {
    let Some(other) = own.federation.as_deref().filter(|other| *other != federation) else { return Ok(()) };
    ensure!(
        !own.is_foreign_clusterset,
        "the cluster of the context {context} belongs to the ClusterSet {other}, which is not a Sealane \
         federation. Leave that ClusterSet, and delete its ClusterProperty if it remains: `kubectl \
         --context {context} delete {CLUSTER_PROPERTY_RESOURCE} {CLUSTERSET_PROPERTY}`"
    );
    let name = own.name.as_deref().unwrap_or("NAME");
    bail!(
        "the cluster of the context {context} belongs to the federation {other}, and the servers that you ask are those of \
         the federation {federation}. If you mean {other}, give the --federation-context of its servers. To move the \
         cluster, first run `sealane cluster remove {name}` with that --federation-context, if it still is a member there, and \
         then `sealane uninstall --kubeconfig ~/.kube/config --kube-context {context} --yes`"
    )
}

fn check_name(name: &str, context: &str, own: &ClusterSelfIdentity, members: &[Member]) -> Result<()> {
    let has_uid = |member: &&Member| member.uid.as_ref() == Some(&own.uid);
    let has_name = |member: &&Member| member.uid.is_none() && own.name.as_ref() == Some(&member.name);
    let existing = members.iter().find(has_uid).or_else(|| members.iter().find(has_name));
    if let Some(Member { name: existing, .. }) = existing {
        ensure!(
            existing == name,
            "the cluster of the context {context} is a member already, and its name is {existing}: give that name, or the \
             context of the cluster that you mean"
        );
    }
    let name_owner = members.iter().find(|member| member.name == name);
    ensure!(
        name_owner.and_then(|name_owner| name_owner.uid.as_ref()).is_none_or(|uid| *uid == own.uid),
        "the member {name} is a different cluster than that of the context {context}: choose another name \
         or another context. If the other cluster is permanently gone, run `sealane cluster remove {name}` \
         first"
    );
    // Reject a name that differs from the cluster's ClusterProperty: the agent would wait until the names match or the
    // property is deleted.
    let called = own.name.as_deref().unwrap_or(name);
    ensure!(
        called == name,
        "the cluster of the context {context} is called {called} by its ClusterProperty {NAME_PROPERTY}: give that name, or, if nothing \
         needs the property, run `kubectl --context {context} delete {CLUSTER_PROPERTY_RESOURCE} {NAME_PROPERTY}`"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::install::fixtures::member;
    use serde_json::json;

    #[test]
    fn a_context_of_another_member_is_refused_whatever_name_it_is_given() {
        let member_with =
            |name: &str, uid: Option<&str>| Member { uid: uid.map(str::to_owned), ..member(name, &[]) };
        let members = [
            member_with("east", Some("u-east")),
            member_with("west", Some("u-west")),
            member_with("old", None),
        ];
        let add = |name: &str, uid: &str, stderr: Option<&str>| {
            let (uid, name_said) = (uid.to_owned(), stderr.map(str::to_owned));
            let own =
                ClusterSelfIdentity { uid, name: name_said, federation: None, is_foreign_clusterset: false };
            check_name(name, "here", &own, &members).map_err(|error| error.to_string())
        };
        for name in ["east", "north"] {
            let refused = add(name, "u-west", Some("west")).unwrap_err();
            assert!(refused.contains("context here is a member already, and its name is west"), "{refused}");
        }
        assert!(add("north", "u-old", Some("old")).unwrap_err().contains("its name is old"));
        assert!(add("east", "u-new", None).unwrap_err().contains("`sealane cluster remove east`"));

        for (name, uid, stderr) in
            [("west", "u-west", Some("west")), ("old", "u-old", None), ("north", "u-new", None)]
        {
            assert_eq!(add(name, uid, stderr), Ok(()));
        }
        // The ClusterProperty holds a different cluster name: another tool set it, or it was left over from an earlier
        // federation.
        assert!(
            add("north", "u-new", Some("south"))
                .unwrap_err()
                .contains("is called south by its ClusterProperty")
        );
    }

    #[test]
    fn member_of_another_federation_is_rejected_with_advice() {
        let check = |federation: Option<&str>, is_foreign_clusterset: bool| {
            let [uid, name] = ["u-west", "west"].map(str::to_owned);
            let own = ClusterSelfIdentity {
                uid,
                name: Some(name),
                federation: federation.map(str::to_owned),
                is_foreign_clusterset,
            };
            ensure_same_federation("here", &own, "07").map_err(|error| error.to_string())
        };
        assert_eq!((check(None, false), check(Some("07"), false)), (Ok(()), Ok(())));
        assert_eq!(check(Some("07"), true), Ok(()), "somebody prepared the cluster");
        let refused = check(Some("fleet"), true).unwrap_err();
        assert!(refused.contains("ClusterSet fleet") && refused.ends_with("clusterset.k8s.io`"), "{refused}");
        let refused = check(Some("08"), false).unwrap_err();
        let parts = ["federation 08", "federation 07", "cluster remove west`", "--kube-context here --yes`"];
        for part in parts {
            assert!(refused.contains(part), "{part}: {refused}");
        }
    }

    #[test]
    fn an_agent_that_was_removed_still_names_its_federation() {
        let agent = |arguments: &[&str]| {
            let containers = json!([{"name": "other"}, {"args": arguments}]);
            federation_of_agent(&json!({"spec": {"template": {"spec": {"containers": containers}}}}))
        };
        let projected = ["agent", "run", "--join-cluster=west", "--join-federation=08"];
        assert_eq!(agent(&projected).as_deref(), Some("08"));
        assert_eq!(agent(&["agent", "run", "--join-token-file=token"]), None);
    }

    #[test]
    fn only_not_found_counts_as_absent() {
        let missing =
            "Error from server (NotFound): clusterproperties.about.k8s.io \"clusterset.k8s.io\" not found";
        assert!(is_absent(missing));
        assert!(is_absent("error: the server doesn't have a resource type \"clusterproperties\""));
        assert!(!is_absent("Error from server (Forbidden): clusterproperties.about.k8s.io is forbidden"));
    }
}
