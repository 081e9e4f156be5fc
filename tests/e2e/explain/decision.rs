//! `explain`, `what-if` and `wait` agree with what a real sidecar does under routes, policies, access rules and ejections.

use super::generated;
use anyhow::{Result, ensure};
use futures::StreamExt;
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, http, manifests, wait,
};
use sealane_lab::faults::application::{Behavior, FaultyServer};
use sealane_lab::faults::client::{Protocol, RecordingClient};
use sealane_lab::fixtures::balancing::{PodGroup, apply_policy};
use sealane_lab::fixtures::route_commands::expect;
use sealane_lab::{WAIT_TIMEOUT, in_lab};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The caller is in the first one.
pub(super) const CLUSTERS: [&str; 3] = ["east", "west", "north"];
/// The API group of a ServiceImport.
pub(super) const IMPORT: &str = "multicluster.x-k8s.io";
const WEST: usize = 1;
/// The subnet of each cluster's three pods, which are named `pod-SUBNET-HOST`.
const SUBNETS: [u8; 3] = [8, 9, 10];

/// Three clusters whose pods serve every service.
pub(super) struct ThreeClusters {
    pub(super) federation: LocalFederation,
    clusters: [LabCluster; 3],
    /// The servers, by service and cluster.
    servers: BTreeMap<(String, usize), Vec<FaultyServer>>,
}

pub(super) fn route(name: &str, service: &str, rules: &Value) -> Value {
    json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": name, "namespace": "shop"},
        "spec": {"parentRefs": [{"group": IMPORT, "kind": "ServiceImport", "name": service}], "rules": rules},
    })
}

#[test]
fn shares_and_verdicts_are_those_of_real_proxies() {
    in_lab(async |lab| {
        let generated = generated::generate();
        let services = generated.iter().map(|service| (service.name.as_str(), service.ready));
        let services: Vec<_> = services.chain([("cart", [3; 3]), ("stock", [3; 3])]).collect();
        let mesh = ThreeClusters::start(lab, &services).await?;
        for (index, object) in generated.iter().flat_map(|service| &service.objects).enumerate() {
            mesh.clusters[WEST].apply(&format!("generated-{index}"), &format!("{object}\n"))?;
        }
        for service in ["cart", "stock"] {
            apply_policy(&mesh.clusters[0], service, "clusters: [{name: west}, {name: north, priority: 1}]")?;
        }
        let (cart, stock) = (mesh.client("cart")?, mesh.client("stock")?);
        let checks = async {
            check_policy(lab, &mesh).await?;
            mesh.servers[&("stock".to_owned(), WEST)]
                .iter()
                .for_each(|server| server.set(Behavior::Status(500)));
            for service in &generated {
                service.compare(&mesh).await?;
            }
            let ejected = [
                "100% north 100%",
                "1 proxy in east has ejected",
                "ejected west shop/pod-9-1",
                "ejected west shop/pod-9-2",
                "ejected west shop/pod-9-3",
                "used north shop/pod-10-1",
            ];
            expect(lab, &mesh.federation, "explain shop/stock --from east", 0, &ejected).await?;
            check_access(lab, &mesh).await?;
            check_shadowed_route(lab, &mesh).await
        };
        tokio::select! {
            result = checks => result?,
            _ = futures::stream::select(cart.load(), stock.load()).count() => anyhow::bail!("the load ended"),
        }
        let ThreeClusters { federation, mut clusters, .. } = mesh;
        clusters[0].kill_agent();
        let unknown = [
            "warning: the shares, routes and TrafficPolicies of east are not known",
            "available west shop/pod-9-1",
        ];
        expect(lab, &federation, "explain shop/cart --from east", 0, &unknown).await
    });
}

impl ThreeClusters {
    /// Each service has its name, and the number of ready pods in each cluster. West has the oldest exports.
    async fn start(lab: &LocalLab, services: &[(&str, [u8; 3])]) -> Result<Self> {
        let federation = LocalFederation::of(lab, 1).await?;
        let enrol =
            |at: usize, block| LabCluster::enrol(&federation, lab, LabClusterSpec::new(CLUSTERS[at], block));
        let mut clusters: [LabCluster; 3] = tokio::try_join!(enrol(0, 1), enrol(1, 3), enrol(2, 5))?.into();
        let mut servers = BTreeMap::new();
        for at in [WEST, 0, 2] {
            let (cluster, subnet, mut objects) = (CLUSTERS[at], SUBNETS[at], Vec::new());
            let pods = PodGroup::without_sidecars(lab, &clusters[at], subnet, 3)?;
            for (port, (service, ready)) in (8_000..).zip(services) {
                servers.insert(
                    (service.to_string(), at),
                    pods.start_servers(&format!("shop/{service} {cluster}"), port).await?,
                );
                objects.extend([manifests::service("shop", service, 80), manifests::export("shop", service)]);
                objects.extend((1..=3).map(|host| {
                    manifests::slice(
                        cluster,
                        "shop",
                        service,
                        &format!("pod-{subnet}-{host}"),
                        lab.address(subnet, host),
                        port,
                    )
                    .replace("ready: true", &format!("ready: {}", host <= ready[at]))
                }));
            }
            clusters[at].apply("services", &objects.join("---\n"))?;
            expect(lab, &federation, "services shop/stock", 0, &[cluster]).await?;
        }
        let mut caller = LocalPodSpec::client("client", "client", lab.address(1, 110), 15_008).meshed();
        for (listen, (service, _)) in (18_001..).zip(services) {
            caller = caller.calling(service, 80, listen);
        }
        clusters[0].start_pod(caller).await?;
        Ok(ThreeClusters { federation, clusters, servers })
    }

    pub(super) fn client(&self, service: &str) -> Result<RecordingClient> {
        let address = self.clusters[0].pod("client")?.calls(&format!("shop/{service}:80"))?;
        Ok(RecordingClient::new(address, Protocol::Http1, WAIT_TIMEOUT))
    }
}

/// Writes a file that no agent reads, and returns the command that previews it.
fn what_if(lab: &LocalLab, cluster: &str, object: &Value) -> Result<String> {
    let path = lab.path().join("draft.yaml");
    std::fs::write(&path, object.to_string())?;
    Ok(format!("what-if -f {} --cluster {cluster}", path.display()))
}

/// East's policy prefers west to east's own pods.
async fn check_policy(lab: &LocalLab, mesh: &ThreeClusters) -> Result<()> {
    let shares = [
        "100% west 100% (TrafficPolicy shop/cart)",
        "\nused west shop/pod-9-1",
        "standby east shop/pod-8-1 it gets no share under TrafficPolicy shop/cart",
    ];
    expect(lab, &mesh.federation, "explain shop/cart --from east", 0, &shares).await?;
    let moved = ["shop/cart east west north\n"];
    expect(lab, &mesh.federation, "what-if --cluster-down west", 0, &moved).await?;
    for loss in [
        json!({"endpoints_not_ready": {"shop/cart": ["all"]}}),
        json!({"gateways_not_ready": ["all"]}),
        json!({"not_exported": ["shop/cart"]}),
    ] {
        expect(
            lab,
            &mesh.federation,
            &what_if(lab, "west", &json!({"clusters": {"west": loss}}))?,
            0,
            &moved,
        )
        .await?;
    }
    Ok(())
}

async fn check_access(lab: &LocalLab, mesh: &ThreeClusters) -> Result<()> {
    let policy = |rule: Value| {
        json!({
            "apiVersion": "sealane.dev/v1alpha1", "kind": "AccessPolicy",
            "metadata": {"name": "cart-api", "namespace": "shop"}, "spec": {"rules": [rule]},
        })
    };
    let port = mesh.servers[&("cart".to_owned(), WEST)][0].address.port();
    let closed = format!(
        "east/shop/client shop/cart:{port} now refused AccessPolicy shop/cart-api: no rule allows it"
    );
    expect(
        lab,
        &mesh.federation,
        &what_if(lab, "west", &policy(json!({"clusters": ["north"]})))?,
        7,
        &[&closed],
    )
    .await?;

    let only_get = policy(json!({"http": {"namespaces": ["shop"], "ports": [port], "methods": ["GET"]}}));
    mesh.clusters[WEST].apply("access", &format!("{only_get}\n"))?;
    apply_policy(&mesh.clusters[WEST], "cart", "rateLimit: {perCaller: 500}")?;
    let address = mesh.clusters[0].pod("client")?.calls("shop/cart:80")?;
    wait::until_true("only GET is allowed", WAIT_TIMEOUT, async || {
        let statuses =
            [http::get(address, "/api/items").await?.status, http::post(address, "/api/items").await?.status];
        ensure!(statuses == [200, 403], "{statuses:?}");
        Ok(true)
    })
    .await?;
    for (options, verdict) in [
        ("-X POST", "AccessPolicy shop/cart-api denies POST /api/items of shop/client in east"),
        ("-X GET", "AccessPolicy shop/cart-api allows GET /api/items of shop/client in east"),
        ("--caller bank/batch", "AccessPolicy shop/cart-api denies GET /api/items of bank/batch in east"),
    ] {
        let explain = format!("explain shop/cart --from east --path /api/items {options}");
        expect(lab, &mesh.federation, &explain, 0, &[verdict, "to 500 requests a second for each caller"])
            .await?;
    }
    Ok(())
}

async fn check_shadowed_route(lab: &LocalLab, mesh: &ThreeClusters) -> Result<()> {
    let rule = |backend: &str| {
        let rewrite = json!({"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplaceFullPath", "replaceFullPath": "/v2"}}});
        json!([{"filters": [rewrite], "backendRefs": [{"group": IMPORT, "kind": "ServiceImport", "name": backend, "port": 80}]}])
    };
    let (east, federation) = (&mesh.clusters[0], &mesh.federation);
    east.apply("older", &format!("{}\n", route("cart", "cart", &rule("cart"))))?;
    expect(lab, federation, "wait httproute/shop/cart", 0, &["east in force"]).await?;
    expect(lab, federation, "explain shop/cart --from east -X POST", 0, &["denies POST /v2 of"]).await?;

    let (canary, shadowed) = (
        route("cart-rollout", "cart", &rule("stock")),
        "HTTPRoute shop/cart-rollout gets no request, because",
    );
    expect(lab, federation, &what_if(lab, "east", &canary)?, 0, &[shadowed]).await?;
    east.apply("canary", &format!("{canary}\n"))?;
    expect(lab, federation, "wait httproute/shop/cart-rollout", 4, &[shadowed]).await?;
    let unused = "standby north shop/pod-10-1 it gets no share under HTTPRoute shop/cart and";
    expect(lab, federation, "explain shop/cart --from east", 0, &[shadowed, unused]).await
}
