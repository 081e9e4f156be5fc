//! Real etcd, PostgreSQL and Redis Sentinel, each spread over two networks, under steady writes. `tests/databases` has their
//! manifests. The pods of `west` have sidecars, and those of `east` have none.

#[path = "databases/missing_zone.rs"]
mod missing_zone;
#[path = "databases/systems.rs"]
mod systems;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use sealane_demo::harness::wait::until_true;
use sealane_tests::charts::NAMESPACE as SYSTEM_NAMESPACE;
use sealane_tests::clusters::layout::{Topology, plan};
use sealane_tests::clusters::{
    Environment, EnvironmentDir, ObjectKind, Product, database_image, fail_closed_injection, note,
};
use sealane_tests::scenarios;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use systems::{SYSTEMS, System};

const NAMESPACE: &str = "data";
/// The pods of each of etcd and Redis. PostgreSQL has the first of each cluster.
const MEMBERS: [(&str, u8); 3] = [("west", 0), ("west", 1), ("east", 0)];
/// How long a system may take to form or to recover on a busy machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(240);
/// How many more writes must be acknowledged after each disruption.
const WRITES_PER_CHECK: usize = 5;

scenarios! {
    fixture: Databases = Databases::start;
    stage {
        fn the_databases_form(it) => it.deploy();
    }
    stage {
        fn they_survive_the_restart_of_a_pod(it) needs(the_databases_form) => it.restart_pods();
    }
    stage {
        fn they_survive_a_rollout_of_the_gateways(it) needs(the_databases_form) => it.roll_gateways();
    }
    stage {
        fn they_survive_a_drain(it) needs(the_databases_form) => it.drain();
    }
    stage {
        fn status_and_check_name_a_dns_server_without_the_zone(it)
            needs(the_databases_form)
            => missing_zone::is_named(&it.0);
    }
}

struct Databases(Environment);

impl Databases {
    async fn start(env_dir: EnvironmentDir) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let plans = plan(2, Topology::Networks, &[]).map_err(anyhow::Error::msg)?;
        let values = json!({"injection": fail_closed_injection()});
        let product =
            Product::of_this_build().await?.with_values(folder.path(), "sealane-cluster", &values)?;
        let environment = Environment::up_with(env_dir, &plans, &product).await?;
        environment.load(&database_image().await?).await?;
        Ok(Databases(environment))
    }

    async fn deploy(&self) -> Result<()> {
        let (environment, certificates) = (&self.0, etcd_certificates()?);
        for cluster in ["east", "west"] {
            environment.create_namespace(cluster, NAMESPACE).await?;
            environment.apply(cluster, &certificates.to_string()).await?;
        }
        environment.kubectl("west", &["label", "namespace", NAMESPACE, "sealane.dev/mesh=sidecar"]).await?;
        environment.wait_for_webhook("west", NAMESPACE, "sidecar").await?;
        for (cluster, replicas) in [("east", "1"), ("west", "2")] {
            for system in SYSTEMS {
                let text =
                    manifest(system.name())?.replace("${CLUSTER}", cluster).replace("${REPLICAS}", replicas);
                environment.apply(cluster, &text).await?;
            }
        }
        environment.apply("east", &manifest("writer")?).await?;
        self.recover("their start").await
    }

    /// Replaces the first pod of each system in `west`, which has the primaries, and then in `east`.
    async fn restart_pods(&self) -> Result<()> {
        for cluster in ["west", "east"] {
            let pods = SYSTEMS.map(|system| format!("pod/{}-0", system.name()));
            let delete = ["delete", "--namespace", NAMESPACE, &pods[0], &pods[1], &pods[2]];
            self.0.kubectl(cluster, &delete).await?;
            self.recover(&format!("a restart in {cluster}")).await?;
        }
        Ok(())
    }

    async fn roll_gateways(&self) -> Result<()> {
        let roll = async |cluster: &str| {
            let gateways = "deployment/sealane-gateway";
            self.0
                .kubectl(cluster, &["rollout", "restart", "--namespace", SYSTEM_NAMESPACE, gateways])
                .await?;
            self.0.rolled_out(cluster, gateways).await?;
            // The connections of a gateway end only when it exits.
            let system = self.0.namespace(cluster, SYSTEM_NAMESPACE);
            until_true("the old gateways have exited", RECOVERY_TIMEOUT, async || {
                Ok(system.fields(ObjectKind::Pod, "", "/metadata/deletionTimestamp").await?.is_empty())
            })
            .await
        };
        tokio::try_join!(roll("east"), roll("west"))?;
        self.recover("a rollout of the gateways").await
    }

    /// A drain moves no call to a headless Service, so the members of `west` go on.
    async fn drain(&self) -> Result<()> {
        self.0.sealane("east", &["cluster", "drain", "west", "--yes"]).await?;
        let drained = self.recover("the start of a drain").await;
        drained.and(self.0.sealane("east", &["cluster", "undrain", "west"]).await)?;
        self.recover("the end of a drain").await
    }

    /// Waits until each system takes writes again, and each of its members has what was acknowledged.
    async fn recover(&self, after: &str) -> Result<()> {
        let recover = async |system: System| {
            let (name, writer) = (system.name(), self.0.namespace("east", NAMESPACE));
            let before = system.acknowledged(writer).await.unwrap_or_default().len();
            let took =
                until_true(&format!("{name} has recovered from {after}"), RECOVERY_TIMEOUT, async || {
                    let acknowledged = system.acknowledged(writer).await?;
                    ensure!(
                        acknowledged.len() >= before + WRITES_PER_CHECK,
                        "{} writes are acknowledged",
                        acknowledged.len()
                    );
                    system.check_members(writer, &acknowledged).await.map(|()| true)
                })
                .await?;
            note(format!("{name} has recovered {took:.1?} after {after}"));
            anyhow::Ok(())
        };
        try_join_all(SYSTEMS.map(recover)).await.map(drop)
    }
}

impl AsRef<Environment> for Databases {
    fn as_ref(&self) -> &Environment {
        &self.0
    }
}

/// The name of a pod in every cluster.
fn pod_name(service: &str, (cluster, ordinal): (&str, u8)) -> String {
    format!("{service}-{ordinal}.{cluster}.{service}.{NAMESPACE}.svc.clusterset.local")
}

fn manifest(name: &str) -> Result<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("databases/{name}.yaml"));
    std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}

/// The Secret with a root, and with a certificate for each member of etcd that has only the member's name.
fn etcd_certificates() -> Result<Value> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "etcd peers");
    let root = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    let mut files = json!({"ca.crt": root.pem()});
    for member @ (cluster, ordinal) in MEMBERS {
        let key = KeyPair::generate()?;
        let certificate = CertificateParams::new([pod_name("etcd", member)])?.signed_by(&key, &root)?;
        files[format!("etcd-{ordinal}.{cluster}.crt")] = json!(certificate.pem());
        files[format!("etcd-{ordinal}.{cluster}.key")] = json!(key.serialize_pem());
    }
    let metadata = json!({"name": "etcd-peers", "namespace": NAMESPACE});
    Ok(json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": files}))
}
