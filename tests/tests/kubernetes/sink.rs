//! Tests the Kubernetes sink, the agent's reconciler that writes imports with server-side apply, against a real API server.

#[path = "sink/drift.rs"]
mod drift;
#[path = "sink/gateway_ports.rs"]
mod gateway_ports;
#[path = "sink/hung_requests.rs"]
mod hung_requests;
#[path = "sink/status_ownership.rs"]
mod status_ownership;

use anyhow::{Context, Result, ensure};
use kube::Client;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::catalog::LocalCatalog;
use sealane_agent_model::desired::ConfirmedExports;
use sealane_agent_model::gateway_ports::{GatewayPortMap, OpenGatewayPorts};
use sealane_agent_model::proxy_config::{AssignedAddresses, OutboundService, SharedProxyConfig};
use sealane_agent_model::view::CachedView;
use sealane_agent_sink::SinkStatus;
use sealane_agent_sink::kubernetes::objects::derived::ExtraServiceMetadata;
use sealane_agent_sink::kubernetes::{self, KubernetesSinkInputs, SinkMetrics};
use sealane_core::identity::FederationId;
use sealane_core::model::endpoint::Locality;
use sealane_core::model::service::{
    InternalTrafficPolicy, IpFamily, Port, Protocol, ServiceType, SessionAffinity, Tier, TrafficPolicy,
};
use sealane_core::name::{EndpointId, ServiceKey};
use sealane_core::time::Revision;
use sealane_core::view::{Candidate, CandidateRoute, Import};
use sealane_demo::harness::LocalLab;
use sealane_demo::harness::wait::{until, until_true};
use sealane_tests::control_plane::{ControlPlane, PooledControlPlane, Shape, with_plane};
use sealane_tests::{WAIT_TIMEOUT, benchmark};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The Kubernetes kinds that the sink (the agent's reconciler for imports) writes.
const KINDS: &str = "serviceimports,services,endpointslices";
/// How long another writer keeps changing an object. The sink (the agent's reconciler for imports) repairs it at 0, 1, 3, 7
/// and 15 seconds.
const CONFLICT_PERIOD: Duration = Duration::from_secs(16);

/// How many times a derived Service is deleted. Repeated deletions are repaired with increasing backoff.
const REMOVALS: usize = 4;

/// A sink (the agent's reconciler for imports) that runs against a cluster, with inputs set by the test.
struct SinkFixture {
    plane: PooledControlPlane,
    common: watch::Sender<Option<Arc<SharedProxyConfig>>>,
    outcome: watch::Sender<SinkStatus>,
    import_errors: watch::Sender<Arc<BTreeMap<ServiceKey, String>>>,
    gateway_ports: watch::Sender<Arc<GatewayPortMap>>,
    listening: watch::Sender<Arc<OpenGatewayPorts>>,
    metrics: Arc<SinkMetrics>,
    assigned: watch::Receiver<kubernetes::ImportAddresses>,
    marks: ExtraServiceMetadata,
    revision: u64,
    running: Option<SinkTask>,
}

struct SinkTask {
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl SinkFixture {
    async fn new(lab: &LocalLab, index: u8) -> Result<Self> {
        let plane = PooledControlPlane::acquire(lab, Shape::new("east", index)).await?;
        crds(&plane).await?;
        plane.kubectl(&["create", "namespace", "shop"]).await?;
        let (common, outcome, import_errors) =
            (watch::Sender::new(None), watch::Sender::default(), watch::Sender::default());
        let (gateway_ports, listening) = (watch::Sender::default(), watch::Sender::default());
        let metrics = Arc::default();
        let assigned = watch::Sender::new(kubernetes::ImportAddresses::new()).subscribe();
        let (marks, revision, running) = (ExtraServiceMetadata::default(), 0, None);
        let mut fixture = SinkFixture {
            plane,
            common,
            outcome,
            import_errors,
            gateway_ports,
            listening,
            metrics,
            assigned,
            marks,
            revision,
            running,
        };
        fixture.start().await?;
        Ok(fixture)
    }

    /// A Kubernetes client configured like the agent's.
    async fn client(&self) -> Result<Client> {
        let args = sealane_agent_k8s::Kubernetes {
            kubeconfig: Some(self.plane.kubeconfig().to_owned()),
            context: None,
            namespace: "sealane-system".parse()?,
            replica: "agent-0".to_owned(),
        };
        Ok(sealane_agent_k8s::client(&args).await?)
    }

    /// Starts the sink, the agent's reconciler for imports. It must not be running already.
    async fn start(&mut self) -> Result<()> {
        let client = self.client().await?;
        self.start_with(client)
    }

    fn start_with(&mut self, client: Client) -> Result<()> {
        let assigned = watch::Sender::new(kubernetes::ImportAddresses::new());
        self.assigned = assigned.subscribe();
        let proxies_reconnected = CancellationToken::new();
        proxies_reconnected.cancel();
        let inputs = KubernetesSinkInputs {
            cluster: "east".parse()?,
            federation: FederationId([7; 16]),
            namespace: "default".to_owned(),
            replica: "agent-0".to_owned(),
            extra_metadata: self.marks.clone(),
            cached_view: watch::Sender::new(Arc::new(CachedView::empty())).subscribe(),
            common: self.common.subscribe(),
            refused: watch::Sender::default().subscribe(),
            acknowledged: watch::Sender::default().subscribe(),
            confirmed: ConfirmedExports::default(),
            assigned,
            outcome: self.outcome.clone(),
            service_errors: self.import_errors.clone(),
            gateway_ports: self.gateway_ports.clone(),
            listening: self.listening.subscribe(),
            ranges: watch::Sender::default().subscribe(),
            metrics: self.metrics.clone(),
            restored: watch::Sender::new(0).subscribe(),
            proxies_reconnected,
            removed: false,
        };
        let stop = CancellationToken::new();
        let task = tokio::spawn(kubernetes::run(client, inputs, Leadership::single_replica(), stop.clone()));
        self.running = Some(SinkTask { stop, task });
        Ok(())
    }

    /// The error that keeps the sink (the agent's reconciler for imports) from writing, if any.
    fn output_error(&self) -> Option<String> {
        self.outcome.borrow().error().map(str::to_owned)
    }

    async fn stop(&mut self) -> Result<()> {
        if let Some(SinkTask { stop, task }) = self.running.take() {
            stop.cancel();
            task.await?;
        }
        Ok(())
    }

    /// Replaces the imports that the reconciler under test must write to the cluster.
    fn set_imports(&mut self, imports: &[Import]) {
        self.revision += 1;
        let mut common = SharedProxyConfig::default();
        common.revision = Revision { generation: 1, index: self.revision };
        let interest = BTreeSet::from(["shop".parse().unwrap(), "absent".parse().unwrap()]);
        common.catalog = Arc::new(LocalCatalog { interest: Arc::new(interest), ..LocalCatalog::default() });
        for import in imports {
            let outbound = OutboundService::of(
                Arc::new(import.clone()),
                AssignedAddresses::default(),
                TrafficPolicy::Local,
            );
            common.outbound.insert(import.service.clone(), Arc::new(outbound));
        }
        self.common.send_replace(Some(Arc::new(common)));
    }

    async fn get(&self, what: &str) -> Result<Value> {
        object(&self.plane, what).await
    }

    async fn ready(&self, import: &str) -> Result<Value> {
        let what = format!("ServiceImport {import} is ready");
        let found = until(&what, WAIT_TIMEOUT, async || {
            let found = self.get(&format!("serviceimport/{import}")).await?;
            let ready = &found["status"]["conditions"][0];
            ensure!(ready["status"] == "True", "{ready}");
            Ok((ready["observedGeneration"] == found["metadata"]["generation"]).then_some(found))
        });
        Ok(found.await?.0)
    }

    /// The UID and resource version of each managed object, by kind and name.
    async fn versions(&self) -> Result<BTreeMap<String, (String, String)>> {
        let list: Value = serde_json::from_str(
            &self.plane.kubectl(&["get", KINDS, "--namespace=shop", "--output=json"]).await?,
        )?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let items = list["items"].as_array().context("items")?.iter();
        Ok(items
            .map(|item| {
                let meta = &item["metadata"];
                let name = format!("{}/{}", text(&item["kind"]), text(&meta["name"]));
                (name, (text(&meta["uid"]), text(&meta["resourceVersion"])))
            })
            .collect())
    }
}

pub(crate) async fn crds(plane: &ControlPlane) -> Result<()> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../charts/sealane-crds/files");
    plane.kubectl(&["apply", "--server-side", "--filename", folder]).await?;
    plane.wait_for_crds().await
}

/// Gets an object from the namespace `shop`.
pub(crate) async fn object(plane: &ControlPlane, what: &str) -> Result<Value> {
    let text = plane.kubectl(&["get", what, "--namespace=shop", "--output=json"]).await?;
    Ok(serde_json::from_str(&text)?)
}

fn import(name: &str, addresses: &[&str]) -> Import {
    let candidate = |address: &&str| Candidate {
        draining: false,
        cluster: "west".parse().unwrap(),
        tier: Tier::Remote,
        path: CandidateRoute::Direct {
            id: EndpointId::parse(&format!("e-{}", "a".repeat(13))).unwrap(),
            address: address.parse().unwrap(),
            ports: BTreeMap::from([("http".parse().unwrap(), 8080)]),
            locality: Locality::default(),
            spiffe_id: None,
            inbound_port: None,
            hostname: None,
            stray: false,
        },
    };
    Import {
        service: ServiceKey::parse(&format!("shop/{name}")).unwrap(),
        service_type: ServiceType::ClusterSetIp,
        ports: vec![Port {
            name: "http".parse().unwrap(),
            protocol: Protocol::Tcp,
            port: 80,
            app_protocol: Some("http".to_owned()),
        }],
        session_affinity: SessionAffinity::ClientIp,
        session_affinity_timeout_s: Some(10),
        internal_traffic_policy: InternalTrafficPolicy::Cluster,
        traffic_distribution: Some("PreferClose".to_owned()),
        ip_families: vec![IpFamily::V4],
        labels: BTreeMap::from([("team".to_owned(), "a".to_owned())]),
        annotations: BTreeMap::from([("note".to_owned(), "b".to_owned())]),
        clusters: BTreeSet::from(["west".parse().unwrap()]),
        candidates: addresses.iter().map(candidate).collect(),
        unreached: BTreeMap::new(),
        headless: None,
        routing: None,
    }
}

#[test]
fn imports_become_objects_that_are_written_once() {
    with_plane("imports_become_objects_that_are_written_once", async |lab| {
        let mut fixture = SinkFixture::new(lab, 11).await?;
        let (web, cart) = (import("web", &["10.2.0.1", "10.2.0.2"]), import("cart", &["10.2.0.3"]));
        fixture.set_imports(std::slice::from_ref(&web));
        let found = fixture.ready("web").await?;
        let address = found["spec"]["ips"][0].clone();
        let derived = found["metadata"]["annotations"]["multicluster.kubernetes.io/derived-service"].clone();
        let derived = derived.as_str().context("a derived Service")?.to_owned();
        let service = fixture.get(&format!("service/{derived}")).await?;
        assert_eq!(service["spec"]["clusterIPs"], Value::Array(vec![address.clone()]));
        assert_eq!(service["spec"]["sessionAffinityConfig"]["clientIP"]["timeoutSeconds"], 10);
        assert_eq!(found["metadata"]["labels"]["team"], "a");
        assert_eq!(found["status"]["clusters"][0]["cluster"], "west");
        assert_eq!(found["status"]["endpointSliceObjects"], "Present");
        let chosen = format!("kubernetes.io/service-name={derived}");
        let question = ["get", "endpointslices", "--namespace=shop", "-l", &chosen, "-ojson"];
        let slices: Value = serde_json::from_str(&fixture.plane.kubectl(&question).await?)?;
        assert_eq!(slices["items"][0]["endpoints"].as_array().map(Vec::len), Some(2), "{slices}");
        let assigned = fixture.assigned.borrow().clone();
        assert_eq!(
            assigned.get(&web.service).map(|given| given.addresses[0].to_string()).as_deref(),
            address.as_str()
        );

        // Up-to-date objects are not rewritten when something else changes.
        let before = fixture.versions().await?;
        fixture.set_imports(&[web.clone(), cart]);
        fixture.ready("cart").await?;
        let mut after = fixture.versions().await?;
        after.retain(|name, _| before.contains_key(name));
        assert_eq!(before, after);

        // After a restart, the sink (the agent's reconciler for imports) does not rewrite up-to-date objects either.
        fixture.stop().await?;
        fixture.start().await?;
        let third = import("third", &["10.2.0.4"]);
        fixture.set_imports(&[web.clone(), import("cart", &["10.2.0.3"]), third]);
        fixture.ready("third").await?;
        let mut after = fixture.versions().await?;
        after.retain(|name, _| before.contains_key(name));
        assert_eq!(before, after);

        // Another writer's change to a managed field is reverted. The fields that it adds stay.
        fixture
            .plane
            .kubectl(&["label", "serviceimport/web", "--namespace=shop", "team=z", "mine=1", "--overwrite"])
            .await?;
        until_true("the label is ours again", WAIT_TIMEOUT, async || {
            let labels = fixture.get("serviceimport/web").await?["metadata"]["labels"].clone();
            Ok(labels["team"] == "a" && labels["mine"] == "1")
        })
        .await?;

        fixture.set_imports(&[]);
        until_true("nothing is left", WAIT_TIMEOUT, async || Ok(fixture.versions().await?.is_empty()))
            .await?;
        let properties =
            fixture.plane.kubectl(&["get", "clusterproperties", "-ojsonpath={.items[*].spec.value}"]).await?;
        assert_eq!(properties, format!("east {}", FederationId([7; 16])));
        Ok(())
    });
}

#[test]
fn derived_service_keeps_its_address_unless_another_service_takes_it() {
    with_plane("derived_service_keeps_its_address_unless_another_service_takes_it", async |lab| {
        let mut fixture = SinkFixture::new(lab, 12).await?;
        fixture.set_imports(&[import("web", &["10.2.0.1"])]);
        let found = fixture.ready("web").await?;
        let address = found["spec"]["ips"][0].as_str().context("an address")?.to_owned();
        let derived = found["metadata"]["annotations"]["multicluster.kubernetes.io/derived-service"].clone();
        let derived = derived.as_str().context("a derived Service")?.to_owned();
        // Delete the Service several times, to hit the race in which the API server reports the deletion before it frees the
        // address.
        for _ in 0..REMOVALS {
            let uid = fixture.get(&format!("service/{derived}")).await?["metadata"]["uid"].clone();
            fixture.plane.kubectl(&["delete", "service", &derived, "--namespace=shop"]).await?;
            until_true("the Service is there again", WAIT_TIMEOUT, async || {
                let service = fixture.get(&format!("service/{derived}")).await?;
                Ok(service["metadata"]["uid"] != uid && service["spec"]["clusterIP"] == address.as_str())
            })
            .await?;
        }

        fixture.stop().await?;
        fixture.plane.kubectl(&["delete", "service", &derived, "--namespace=shop"]).await?;
        let thief = format!("--clusterip={address}");
        fixture
            .plane
            .kubectl(&["create", "service", "clusterip", "thief", "--tcp=1", &thief, "--namespace=shop"])
            .await?;
        fixture.start().await?;
        until_true("the import has another address", WAIT_TIMEOUT, async || {
            let import = fixture.get("serviceimport/web").await?;
            let ip = import["spec"]["ips"][0].as_str().unwrap_or_default();
            Ok(ip != address && !ip.is_empty() && import["status"]["conditions"][0]["status"] == "True")
        })
        .await?;
        let notes = fixture
            .plane
            .kubectl(&["get", "events", "--namespace=shop", "-ojsonpath={.items[*].message}"])
            .await?;
        assert!(notes.contains(&format!("another Service took the address {address}")), "{notes}");
        Ok(())
    });
}

#[test]
fn foreign_objects_are_not_modified() {
    with_plane("foreign_objects_are_not_modified", async |lab| {
        let mut fixture = SinkFixture::new(lab, 13).await?;
        fixture.set_imports(&[]);
        let theirs = r#"{"apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceImport",
            "metadata": {"name": "web", "namespace": "shop"},
            "spec": {"type": "Headless", "ports": [{"port": 1, "protocol": "TCP"}]}}"#;
        fixture.plane.apply(theirs).await?;
        fixture.set_imports(&[import("web", &["10.2.0.1"]), import("cart", &["10.2.0.3"])]);
        fixture.ready("cart").await?;
        let events = async || -> Result<Vec<String>> {
            let notes =
                ["get", "events", "--namespace=shop", "-ojsonpath={range .items[*]}{.message}{'\\n'}{end}"];
            let notes = fixture.plane.kubectl(&notes).await?;
            Ok(notes.lines().filter(|n| n.contains("it is not taken over")).map(str::to_owned).collect())
        };
        until_true("it is told", WAIT_TIMEOUT, async || Ok(events().await?.len() == 1)).await?;
        // A second problem with the same Event reason but a different message gets its own Kubernetes Event.
        let mark = ["label", "serviceimport/web", "team=b", "--field-manager=another", "--namespace=shop"];
        fixture.plane.kubectl(&mark).await?;
        until_true("the other writer is told", WAIT_TIMEOUT, async || {
            let events = events().await?;
            Ok(events.len() == 2 && events.iter().filter(|note| note.contains("another")).count() == 1)
        })
        .await?;
        let before = fixture.get("serviceimport/web").await?;
        fixture.set_imports(&[]);
        until_true("ours is gone", WAIT_TIMEOUT, async || Ok(fixture.versions().await?.len() == 1)).await?;
        assert_eq!(fixture.get("serviceimport/web").await?, before);

        // A Service that Sealane does not manage already has the name of the import's derived Service (the local Service
        // that backs it).
        let name =
            sealane_agent_sink::kubernetes::objects::derived::name(&ServiceKey::parse("shop/late").unwrap());
        fixture
            .plane
            .kubectl(&["create", "service", "clusterip", &name, "--tcp=1", "--namespace=shop"])
            .await?;
        let before = fixture.get(&format!("service/{name}")).await?;
        fixture.set_imports(&[import("late", &["10.2.0.1"])]);
        until_true("the import says why it is not ready", WAIT_TIMEOUT, async || {
            let ready = fixture.get("serviceimport/late").await?["status"]["conditions"][0].clone();
            Ok(ready["status"] == "False" && ready["message"].to_string().contains("was made by kubectl"))
        })
        .await?;
        assert_eq!(fixture.get(&format!("service/{name}")).await?, before);
        Ok(())
    });
}

#[test]
fn rejected_import_is_reported_until_it_is_created() {
    let name = "rejected_import_is_reported_until_it_is_created";
    with_plane(name, async |lab| {
        let mut fixture = SinkFixture::new(lab, 22).await?;
        // Give the import an invalid label, as if it came from an exporting agent that does not validate labels.
        let labels = BTreeMap::from([("team".to_owned(), "a b".to_owned())]);
        fixture.set_imports(&[Import { labels, ..import("web", &["10.2.0.1"]) }]);
        let web = ServiceKey::parse("shop/web")?;
        let mut troubles = fixture.import_errors.subscribe();
        let error = troubles.wait_for(|error| error.contains_key(&web)).await?[&web].clone();
        ensure!(error.contains("the API server refuses ServiceImport shop/web: "), "{error}");
        fixture.set_imports(&[import("web", &["10.2.0.1"])]);
        fixture.ready("web").await?;
        troubles.wait_for(|error| !error.contains_key(&web)).await?;
        Ok(())
    });
}

#[test]
fn a_slice_that_loses_a_label_gets_it_back() {
    with_plane("a_slice_that_loses_a_label_gets_it_back", async |lab| {
        let mut fixture = SinkFixture::new(lab, 18).await?;
        let others = [import("web-shop", &["10.2.0.1"]), import("web", &["10.2.0.9"])];
        fixture.set_imports(&others);
        fixture.ready("web").await?;
        fixture.ready("web-shop").await?;
        let slices = fixture.get("endpointslices").await?;
        let served = |slice: &&Value| slice["endpoints"][0]["addresses"][0] == "10.2.0.1";
        let slice = slices["items"].as_array().context("items")?.iter().find(served).context("a slice")?;
        let named = format!("endpointslice/{}", slice["metadata"]["name"].as_str().context("a name")?);
        let labels = &slice["metadata"]["labels"];
        let damages: [&[&str]; 4] = [
            &["multicluster.kubernetes.io/service-name-"],
            &["multicluster.kubernetes.io/service-name=web"],
            &["endpointslice.kubernetes.io/managed-by-"],
            &["multicluster.kubernetes.io/service-name-", "multicluster.kubernetes.io/source-cluster-"],
        ];
        for damage in damages {
            let args = ["label", &named, "--namespace=shop", "--overwrite"];
            fixture.plane.kubectl(&[&args, damage].concat()).await?;
            until_true(&format!("{damage:?} is mended"), WAIT_TIMEOUT, async || {
                let now = fixture.get(&named).await?;
                ensure!(now["metadata"]["uid"] == slice["metadata"]["uid"], "it is another slice");
                Ok(now["metadata"]["labels"] == *labels)
            })
            .await?;
        }
        Ok(())
    });
}

#[test]
fn repeated_conflicting_writes_are_reported_and_repaired_with_backoff() {
    let name = "repeated_conflicting_writes_are_reported_and_repaired_with_backoff";
    with_plane(name, async |lab| {
        let mut fixture = SinkFixture::new(lab, 17).await?;
        fixture.set_imports(&[import("web", &["10.2.0.1"])]);
        let generation = |import: &Value| import["metadata"]["generation"].as_u64().unwrap_or_default();
        let before = generation(&fixture.ready("web").await?);
        let (began, mut theirs) = (Instant::now(), 0);
        while began.elapsed() < CONFLICT_PERIOD {
            theirs += 1;
            // Pick a value that always differs from the current one, so that each conflicting write is a real change.
            let seconds = 100 + theirs;
            let patch = json!({"spec": {"sessionAffinityConfig": {"clientIP": {"timeoutSeconds": seconds}}}})
                .to_string();
            let args = ["patch", "serviceimport/web", "--namespace=shop", "--type=merge", "--patch", &patch];
            fixture.plane.kubectl(&args).await?;
        }
        // Count the reconciler's own writes: every spec change increments `metadata.generation`, so subtract the other
        // writer's changes from its growth.
        let ours = generation(&fixture.get("serviceimport/web").await?).saturating_sub(before + theirs);
        ensure!(
            (1..=7).contains(&ours),
            "{ours} of our writes beside {theirs} of theirs in {CONFLICT_PERIOD:?}"
        );

        let jsonpath = "-ojsonpath={.items[?(@.reason=='Contended')].message}";
        until_true("it is told who does it", WAIT_TIMEOUT, async || {
            let jsonpath = fixture.plane.kubectl(&["get", "events", "--namespace=shop", jsonpath]).await?;
            Ok(jsonpath.contains("kubectl-patch keeps changing or removing ServiceImport shop/web"))
        })
        .await?;

        // A change of the import itself is written at once, despite the repair backoff, and that write repairs the other
        // fields too.
        let mut web = import("web", &["10.2.0.1"]);
        web.labels = BTreeMap::from([("team".to_owned(), "b".to_owned())]);
        fixture.set_imports(&[web]);
        let at = Instant::now();
        until_true("the label is there", WAIT_TIMEOUT, async || {
            Ok(fixture.get("serviceimport/web").await?["metadata"]["labels"]["team"] == "b")
        })
        .await?;
        benchmark::check_duration("update of the contended ServiceImport", at.elapsed(), CONFLICT_PERIOD / 2)
    });
}

#[test]
fn api_server_outage_loses_no_changes() {
    with_plane("api_server_outage_loses_no_changes", async |lab| {
        let mut fixture = SinkFixture::new(lab, 14).await?;
        fixture.set_imports(&[import("web", &["10.2.0.1"]), import("cart", &["10.2.0.3"])]);
        fixture.ready("web").await?;
        fixture.ready("cart").await?;
        let before = fixture.versions().await?;
        fixture.plane.kill_server();
        fixture.plane.restart_server().await?;
        fixture.set_imports(&[
            import("web", &["10.2.0.1"]),
            import("cart", &["10.2.0.3"]),
            import("late", &["10.2.0.4"]),
        ]);
        fixture.ready("late").await?;
        let mut after = fixture.versions().await?;
        after.retain(|name, _| before.contains_key(name));
        assert_eq!(before, after, "nothing was deleted, made again or rewritten");

        // While the API server is down, remove one import and change another.
        fixture.plane.kill_server();
        fixture.set_imports(&[import("web", &["10.2.0.1", "10.2.0.2"]), import("late", &["10.2.0.4"])]);
        fixture.plane.restart_server().await?;
        until_true("what changed meanwhile is there", WAIT_TIMEOUT, async || {
            let slices = fixture.get("endpointslices").await?;
            let of_web =
                |s: &&Value| s["metadata"]["labels"]["multicluster.kubernetes.io/service-name"] == "web";
            let items = slices["items"].as_array().context("items")?;
            let web = items.iter().find(of_web).context("a slice of web")?;
            let gone = fixture.versions().await?.keys().all(|name| name != "ServiceImport/cart");
            Ok(gone && web["endpoints"].as_array().is_some_and(|e| e.len() == 2))
        })
        .await?;

        // A second outage during which nothing changes, so no watch event tells the reconciler that the API server is back.
        fixture.plane.kill_server();
        let unread = || fixture.output_error().is_some_and(|error| error.contains("cannot read"));
        until_true("the outage is told", WAIT_TIMEOUT, async || Ok(unread())).await?;
        fixture.plane.restart_server().await?;
        until_true("the outage is over", WAIT_TIMEOUT, async || Ok(fixture.output_error().is_none())).await?;
        Ok(())
    });
}

#[test]
fn conflicting_cluster_name_or_controller_stops_the_sink() {
    with_plane("conflicting_cluster_name_or_controller_stops_the_sink", async |lab| {
        let mut fixture = SinkFixture::new(lab, 15).await?;
        let property = r#"{"apiVersion": "about.k8s.io/v1beta1", "kind": "ClusterProperty",
            "metadata": {"name": "cluster.clusterset.k8s.io"}, "spec": {"value": "north"}}"#;
        fixture.plane.apply(property).await?;
        fixture.set_imports(&[import("web", &["10.2.0.1"])]);
        let says = async |text: &str| -> Result<()> {
            until_true(text, WAIT_TIMEOUT, async || {
                Ok(fixture.output_error().is_some_and(|e| e.contains(text)))
            })
            .await?;
            Ok(())
        };
        says("ClusterProperty cluster.clusterset.k8s.io is \"north\", but Sealane expects \"east\"").await?;
        assert!(fixture.versions().await?.is_empty());
        let value = fixture
            .plane
            .kubectl(&["get", "clusterproperty/cluster.clusterset.k8s.io", "-ojsonpath={.spec.value}"])
            .await?;
        assert_eq!(value, "north");

        let theirs = r#"{"apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceImport",
            "metadata": {"name": "theirs", "namespace": "shop"},
            "spec": {"type": "Headless", "ports": [{"port": 1, "protocol": "TCP"}]}}"#;
        fixture.plane.apply(theirs).await?;
        status_ownership::write_status(&fixture.plane, "serviceimport/theirs", "lighthouse-agent", "yes")
            .await?;
        let written = fixture.get("serviceimport/theirs").await?;
        says("lighthouse-agent writes the status of ServiceImport shop/theirs").await?;
        assert_eq!(fixture.get("serviceimport/theirs").await?, written);
        fixture.plane.kubectl(&["delete", "serviceimport/theirs", "--namespace=shop"]).await?;
        assert!(fixture.versions().await?.is_empty());

        fixture.plane.kubectl(&["delete", "clusterproperty/cluster.clusterset.k8s.io"]).await?;
        fixture.ready("web").await?;

        // The running reconciler also notices a changed ClusterProperty, and recreates a deleted one.
        let get = ["get", "clusterproperty/clusterset.k8s.io", "--output=jsonpath={.spec.value}"];
        let ours = fixture.plane.kubectl(&get).await?;
        let patch = r#"{"spec": {"value": "another"}}"#;
        let args = ["patch", "clusterproperty/clusterset.k8s.io", "--type=merge", "--patch", patch];
        fixture.plane.kubectl(&args).await?;
        says("ClusterProperty clusterset.k8s.io is \"another\", but Sealane expects").await?;
        fixture.plane.kubectl(&["delete", "clusterproperty/clusterset.k8s.io"]).await?;
        until_true("the property is made again", WAIT_TIMEOUT, async || {
            Ok(fixture.plane.kubectl(&get).await? == ours)
        })
        .await?;
        Ok(())
    });
}

/// Makes a CRD stop serving its first version, which is the newest.
async fn stop_serving_newest_version(plane: &ControlPlane, crd: &str) -> Result<()> {
    let patch = r#"[{"op": "replace", "path": "/spec/versions/0/served", "value": false}]"#;
    plane.kubectl(&["patch", "crd", crd, "--type=json", "--patch", patch]).await.map(drop)
}

#[test]
fn older_crd_gets_only_the_fields_it_declares() {
    with_plane("older_crd_gets_only_the_fields_it_declares", async |lab| {
        let mut fixture = SinkFixture::new(lab, 16).await?;
        fixture.stop().await?;
        let properties = "schema/openAPIV3Schema/properties";
        let without = |version: u8| {
            let remove = |field: &str| {
                format!(r#"{{"op": "remove", "path": "/spec/versions/{version}/{properties}/{field}"}}"#)
            };
            let status = remove("status/properties/endpointSliceObjects");
            [status, remove("spec/properties/trafficDistribution")].join(",")
        };
        let patch = format!("[{},{}]", without(0), without(1));
        let crd = "serviceimports.multicluster.x-k8s.io";
        fixture.plane.kubectl(&["patch", "crd", crd, "--type=json", "--patch", &patch]).await?;
        until_true("the API server describes the older CRD", WAIT_TIMEOUT, async || {
            let document = ["get", "--raw", "/openapi/v3/apis/multicluster.x-k8s.io/v1beta1"];
            Ok(!fixture.plane.kubectl(&document).await?.contains("endpointSliceObjects"))
        })
        .await?;
        fixture.start().await?;
        fixture.set_imports(&[import("web", &["10.2.0.1"])]);
        let found = fixture.ready("web").await?;
        assert_eq!(found["status"]["endpointSliceObjects"], Value::Null);
        assert_eq!(found["spec"]["trafficDistribution"], Value::Null);
        assert_eq!(found["spec"]["sessionAffinity"], "ClientIP");

        // The ServiceExport CRD is older than the ServiceImport CRD, as when another product installed it. Then the API
        // version in which the agent writes imports stops being served, as a CRD upgrade may cause.
        stop_serving_newest_version(&fixture.plane, "serviceexports.multicluster.x-k8s.io").await?;
        fixture.stop().await?;
        fixture.start().await?;
        fixture.set_imports(&[import("web", &["10.2.0.1"]), import("next", &["10.2.0.2"])]);
        fixture.ready("next").await?;
        stop_serving_newest_version(&fixture.plane, crd).await?;
        fixture.set_imports(&[import("web", &["10.2.0.1"]), import("last", &["10.2.0.2"])]);
        until_true("an import is written in the version that is left", WAIT_TIMEOUT, async || {
            let last = fixture.get("serviceimports.v1alpha1.multicluster.x-k8s.io/last").await?;
            ensure!(last["status"]["conditions"][0]["status"] == "True", "{}", last["status"]);
            Ok(true)
        })
        .await?;
        Ok(())
    });
}
