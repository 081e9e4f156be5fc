//! Preflight checks before the sink writes: the cluster's API versions and IP families, that no other controller federates
//! it, and that its ClusterProperties match.

use super::api::{
    CREATE_ONLY_VERSION, MCS_API_GROUP, MCS_VERSIONS, McsApiVersions, SinkRequestError, with_write_timeout,
};
use super::cache::by_service::ObservedObjects;
use super::cache::object::{ObjectKey, ObjectOwnership, ObservedObject, SinkKind};
use super::objects::derived::ExtraServiceMetadata;
use super::schema::UnsupportedFields;
use super::writer::is_refusal;
use http::Request;
use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Client;
use kube::api::{
    Api, ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams,
    PostParams, Preconditions,
};
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_k8s::ownership::is_managed;
use sealane_core::labels::{MANAGED_BY, MANAGER_NAME};
use sealane_core::model::service::IpFamily;
use serde_json::{Value, json};

/// The API group of ClusterProperties.
const ABOUT_API_GROUP: &str = "about.k8s.io";
/// The supported API versions of ClusterProperties, in order of preference.
const ABOUT_VERSIONS: [&str; 2] = ["v1beta1", "v1alpha1"];
const LIST_PAGE_SIZE: u32 = 500;
/// The ClusterProperty that holds this cluster's name.
const CLUSTER_PROPERTY: &str = "cluster.clusterset.k8s.io";
/// The ClusterProperty that identifies the federation.
const CLUSTERSET_PROPERTY: &str = "clusterset.k8s.io";

/// A failed preflight check that prevents the sink from writing.
#[derive(Debug, thiserror::Error)]
pub enum SinkPreflightError {
    /// A request to the API server failed.
    #[error(transparent)]
    Request(#[from] SinkRequestError),
    /// The Multi-Cluster Services CRDs are not installed.
    #[error("the API server does not serve {MCS_API_GROUP}: install the chart sealane-crds")]
    NoCrds,
    /// The API server has no OpenAPI document for the group yet.
    #[error("the API server does not publish the schema of its {0} yet (/openapi/v3)")]
    NoOpenApiSchema(String),
    /// This replica is no longer the leader.
    #[error("this replica is no longer the leader and may not write")]
    NotLeader,
    /// Another Multi-Cluster Services controller is running in this cluster.
    #[error(
        "another Multi-Cluster Services controller is running in this cluster ({0}), and Sealane writes \
         nothing until it is gone: uninstall that controller and delete its ServiceImports, or uninstall \
         Sealane"
    )]
    Controller(String),
    /// A ClusterProperty has a conflicting value.
    #[error("ClusterProperty {name} is {found:?}, but Sealane expects {wanted:?}: {ways}")]
    Property {
        /// The name of the conflicting ClusterProperty.
        name: &'static str,
        /// The property's current value.
        found: String,
        /// The value that Sealane expects in the ClusterProperty.
        wanted: String,
        /// Advice that names the two ways to resolve the conflict.
        ways: &'static str,
    },
}

impl SinkPreflightError {
    /// Whether another controller or ClusterSet owns the cluster, as opposed to a failed check.
    pub fn is_ownership_conflict(&self) -> bool {
        matches!(self, SinkPreflightError::Controller(_) | SinkPreflightError::Property { .. })
    }
}

/// The most preferred version of an API group in which the API server serves this resource.
async fn served_version(
    client: &Client,
    group: &str,
    versions: [&'static str; 2],
    plural: &str,
) -> Result<Option<&'static str>, SinkRequestError> {
    for version in versions {
        match with_write_timeout(client.list_api_group_resources(&format!("{group}/{version}"))).await {
            Ok(list) if list.resources.iter().any(|r| r.name == plural) => return Ok(Some(version)),
            Ok(_) => {}
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// The most preferred served API versions of ServiceImports and ServiceExports.
pub(super) async fn versions(client: &Client) -> Result<McsApiVersions, SinkPreflightError> {
    let best = async |plural| {
        served_version(client, MCS_API_GROUP, MCS_VERSIONS, plural).await?.ok_or(SinkPreflightError::NoCrds)
    };
    Ok(McsApiVersions { imports: best("serviceimports").await?, exports: best("serviceexports").await? })
}

/// The OpenAPI document of a group version.
async fn openapi_document(client: &Client, api: &str) -> Result<Value, SinkPreflightError> {
    let undescribed = || SinkPreflightError::NoOpenApiSchema(api.to_owned());
    let request =
        Request::get(format!("/openapi/v3/apis/{api}")).body(Vec::new()).map_err(|_| undescribed())?;
    match with_write_timeout(client.request::<Value>(request)).await {
        Err(error) if error.is_not_found() => Err(undescribed()),
        answered => Ok(answered?),
    }
}

/// The fields that the API server's schemas lack, for imports (in the group version `api`) and for slices.
pub(super) async fn missing_fields(
    client: &Client,
    api: &str,
) -> Result<UnsupportedFields, SinkPreflightError> {
    let document = openapi_document(client, api).await?;
    let missing = UnsupportedFields::of(&document)
        .ok_or_else(|| SinkPreflightError::NoOpenApiSchema(api.to_owned()))?;
    Ok(missing.with_slice_schema(&openapi_document(client, "discovery.k8s.io/v1").await?))
}

/// Discovers the cluster's Service IP families with a dry-run Service in the agent's namespace. It has the same extra
/// metadata as derived Services, which a policy may require.
pub(super) async fn families(
    client: &Client,
    namespace: &str,
    extra_metadata: &ExtraServiceMetadata,
) -> Result<Vec<IpFamily>, SinkRequestError> {
    let port = ServicePort { port: 1, ..ServicePort::default() };
    let probe = Service {
        metadata: ObjectMeta {
            generate_name: Some(format!("{MANAGER_NAME}-families-")),
            labels: Some(extra_metadata.labels.clone()),
            annotations: Some(extra_metadata.annotations.clone()),
            ..ObjectMeta::default()
        },
        spec: Some(ServiceSpec {
            ports: Some(vec![port]),
            ip_family_policy: Some("PreferDualStack".to_owned()),
            ..ServiceSpec::default()
        }),
        ..Service::default()
    };
    let services: Api<Service> = Api::namespaced(client.clone(), namespace);
    let params = PostParams { dry_run: true, field_manager: Some(MANAGER_NAME.to_owned()) };
    match with_write_timeout(services.create(&params, &probe)).await {
        Ok(made) => Ok(families_of(&made).collect()),
        Err(error) if error.status().is_some_and(is_refusal) => {
            // The API server rejected the dry-run Service. Use the IP families of existing Services instead of failing:
            // imports must be written so that their status can explain the rejection.
            let known = known_families(client).await?;
            if known.is_empty() { Err(error) } else { Ok(known) }
        }
        Err(error) => Err(error),
    }
}

fn families_of(service: &Service) -> impl Iterator<Item = IpFamily> {
    let families = service.spec.iter().flat_map(|spec| spec.ip_families.iter().flatten());
    families.filter_map(|name| match name.as_str() {
        "IPv4" => Some(IpFamily::V4),
        "IPv6" => Some(IpFamily::V6),
        _ => None,
    })
}

/// The IP families of existing Services: the API server's own, which has the cluster's first family, and the managed ones,
/// whose addresses must stay.
async fn known_families(client: &Client) -> Result<Vec<IpFamily>, SinkRequestError> {
    let own: Api<Service> = Api::namespaced(client.clone(), "default");
    let mut families: Vec<IpFamily> =
        with_write_timeout(own.get_opt("kubernetes")).await?.iter().flat_map(families_of).collect();
    let services: Api<Service> = Api::all(client.clone());
    let mut page =
        ListParams::default().labels(&format!("{MANAGED_BY}={MANAGER_NAME}")).limit(LIST_PAGE_SIZE);
    while families.len() < 2 {
        let found = with_write_timeout(services.list(&page)).await?;
        for family in found.items.iter().flat_map(families_of) {
            if !families.contains(&family) {
                families.push(family);
            }
        }
        match found.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => page = page.continue_token(&token),
            None => break,
        }
    }
    Ok(families)
}

/// Detects another controller by ServiceImports that it created and whose status it writes. ServiceExports are no evidence,
/// because any exporter can write anything into them.
pub(super) fn other_controller(observed: &ObservedObjects) -> Result<(), SinkPreflightError> {
    let is_foreign_import = |(key, seen): &(&ObjectKey, &ObservedObject)| {
        key.kind == SinkKind::Import && matches!(seen.owner, ObjectOwnership::Unmanaged(_))
    };
    for (key, seen) in observed.objects().filter(is_foreign_import) {
        if let Some(writer) = seen.controllers().next() {
            return Err(SinkPreflightError::Controller(format!("{writer} writes the status of {key}")));
        }
    }
    Ok(())
}

/// Checks a property's value against the wanted one; `None` if the property must be created.
fn check_property(
    name: &'static str,
    wanted: &str,
    found: Option<&str>,
) -> Result<Option<()>, SinkPreflightError> {
    let ways = if name == CLUSTER_PROPERTY {
        "delete the property if nothing needs it, or let this cluster join under that name (a member leaves first)"
    } else {
        "leave that ClusterSet and delete the property, or uninstall Sealane here"
    };
    match found {
        None => Ok(None),
        Some(found) if found == wanted => Ok(Some(())),
        Some(found) => Err(SinkPreflightError::Property {
            name,
            found: found.to_owned(),
            wanted: wanted.to_owned(),
            ways,
        }),
    }
}

/// Returns the wanted ClusterProperties that do not exist yet. Fails if an existing one has a conflicting value.
async fn missing_properties<'a>(
    properties: &Api<DynamicObject>,
    wanted: &[(&'static str, &'a str)],
) -> Result<Vec<(&'static str, &'a str)>, SinkPreflightError> {
    let mut missing = Vec::new();
    for (name, value) in wanted {
        let found = with_write_timeout(properties.get_opt(name)).await?;
        let found = found.as_ref().map(|p| p.data["spec"]["value"].as_str().unwrap_or_default());
        if check_property(name, value, found)?.is_none() {
            missing.push((*name, *value));
        }
    }
    Ok(missing)
}

/// Fails if the ClusterProperties name another ClusterSet, or a different cluster name than `cluster`, if that is known.
///
/// # Errors
/// Fails if the cluster belongs to another ClusterSet or has another name, or if its ClusterProperties cannot be read.
pub async fn check_unclaimed(
    client: &Client,
    cluster: Option<&str>,
    federation: &str,
) -> Result<(), SinkPreflightError> {
    let Some((properties, _)) = properties_api(client).await? else { return Ok(()) };
    let mut wanted = vec![(CLUSTERSET_PROPERTY, federation)];
    wanted.extend(cluster.map(|cluster| (CLUSTER_PROPERTY, cluster)));
    missing_properties(&properties, &wanted).await.map(drop)
}

/// Creates missing ClusterProperties, and fails on conflicting ones. Does nothing without their CRD.
pub(super) async fn ensure_properties(
    client: &Client,
    leadership: &Leadership,
    [cluster, federation]: [&str; 2],
) -> Result<(), SinkPreflightError> {
    let Some((api, version)) = properties_api(client).await? else {
        tracing::debug!(
            "the API server has no ClusterProperty CRD: this cluster's name is not published there"
        );
        return Ok(());
    };
    // Check both ClusterProperties for conflicts before creating either.
    for (name, value) in
        missing_properties(&api, &[(CLUSTER_PROPERTY, cluster), (CLUSTERSET_PROPERTY, federation)]).await?
    {
        if !leadership.may_write() {
            return Err(SinkPreflightError::NotLeader);
        }
        let body = json!({
            "apiVersion": format!("{ABOUT_API_GROUP}/{version}"),
            "kind": "ClusterProperty",
            "metadata": { "name": name, "resourceVersion": CREATE_ONLY_VERSION, "labels": { MANAGED_BY: MANAGER_NAME } },
            "spec": { "value": value },
        });
        with_write_timeout(api.patch(name, &PatchParams::apply(MANAGER_NAME), &Patch::Apply(&body))).await?;
    }
    Ok(())
}

/// The ClusterProperty API and its served version.
async fn properties_api(
    client: &Client,
) -> Result<Option<(Api<DynamicObject>, &'static str)>, SinkRequestError> {
    let Some(version) = served_version(client, ABOUT_API_GROUP, ABOUT_VERSIONS, "clusterproperties").await?
    else {
        return Ok(None);
    };
    let kind = GroupVersionKind::gvk(ABOUT_API_GROUP, version, "ClusterProperty");
    let resource = ApiResource::from_gvk_with_plural(&kind, "clusterproperties");
    Ok(Some((Api::all_with(client.clone(), &resource), version)))
}

/// Deletes the managed ClusterProperties after the cluster left the federation.
pub(super) async fn delete_properties(
    client: &Client,
    leadership: &Leadership,
) -> Result<(), SinkPreflightError> {
    let Some((api, _)) = properties_api(client).await? else { return Ok(()) };
    for name in [CLUSTER_PROPERTY, CLUSTERSET_PROPERTY] {
        let Some(found) = with_write_timeout(api.get_opt(name)).await? else { continue };
        if !is_managed(&found.metadata, MANAGED_BY) {
            continue;
        }
        if !leadership.may_write() {
            return Err(SinkPreflightError::NotLeader);
        }
        let this =
            Preconditions { uid: found.metadata.uid, resource_version: found.metadata.resource_version };
        let params = DeleteParams { preconditions: Some(this), ..DeleteParams::background() };
        with_write_timeout(api.delete(name, &params)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Response;
    use kube::client::Body;
    use std::convert::Infallible;

    #[tokio::test]
    async fn missing_crd_is_skipped_or_reported_with_advice() {
        // The response of an API server that does not serve the group.
        let absent = tower::service_fn(|_: Request<Body>| async {
            let answer = Response::builder().status(404).body(Body::from(b"404 page not found\n".to_vec()));
            Ok::<_, Infallible>(answer.unwrap())
        });
        let client = Client::new(absent, "default");
        check_unclaimed(&client, Some("east"), "f").await.unwrap();
        let refusal = versions(&client).await.err().unwrap().to_string();
        assert_eq!(
            refusal,
            "the API server does not serve multicluster.x-k8s.io: install the chart sealane-crds"
        );
    }

    #[test]
    fn conflicting_property_is_rejected_with_advice() {
        assert_eq!(check_property(CLUSTER_PROPERTY, "east", None).unwrap(), None);
        assert_eq!(check_property(CLUSTER_PROPERTY, "east", Some("east")).unwrap(), Some(()));
        let refusal = check_property(CLUSTER_PROPERTY, "east", Some("west")).unwrap_err().to_string();
        assert_eq!(
            refusal,
            "ClusterProperty cluster.clusterset.k8s.io is \"west\", but Sealane expects \"east\": delete \
             the property if nothing needs it, or let this cluster join under that name (a member leaves \
             first)"
        );
        let refusal = check_property(CLUSTERSET_PROPERTY, "f", Some("g")).unwrap_err().to_string();
        assert!(
            refusal.ends_with("leave that ClusterSet and delete the property, or uninstall Sealane here")
        );
    }
}
