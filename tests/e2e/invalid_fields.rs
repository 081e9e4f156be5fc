//! An invalid field does not block the rest of an export, and its error appears in every interface that the owner uses.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, wait};
use sealane_lab::{WAIT_TIMEOUT, in_lab};
use std::collections::BTreeSet;

/// Manifests with invalid fields: one of three endpoint addresses, a port, a label and a zone. One document also has a
/// character in another encoding.
const LEDGER: &str = "\
apiVersion: v1
kind: Namespace
metadata: {name: legacy}
---
apiVersion: v1
kind: Node
metadata:
  name: n1
  labels: {topology.kubernetes.io/zone: north 1}
---
apiVersion: v1
kind: Service
metadata: {name: ledger, namespace: legacy}
spec:
  selector: [ledger]
  ports: [{name: https, port: 443}, {name: admin, port: lots}]
---
apiVersion: v1
kind: Service
metadata: {name: caf\u{e9}, namespace: legacy}
spec: {ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: ledger-a
  namespace: legacy
  labels: {kubernetes.io/service-name: ledger}
addressType: IPv4
ports: [{name: https, port: 8443}]
endpoints:
- {addresses: [192.0.2.51], hostname: Ledger_0}
- {addresses: [192.0.2.052]}
- {addresses: [192.0.2.53], targetRef: {kind: Pod, name: ledger-0, namespace: store}}
---
apiVersion: v1
kind: Pod
metadata:
  name: ledger-0
  namespace: store
  annotations: {sealane.dev/inbound-port: fifteen}
spec: {serviceAccountName: ledger}
status: {phase: Running, podIP: 192.0.2.53}
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: ledger, namespace: legacy}
spec:
  exportedLabels: {team: a, build: a b, helm.sh/chart: ledger-1}
";

#[test]
fn invalid_field_is_skipped_and_reported_everywhere() {
    in_lab(async |lab| {
        let federation = LocalFederation::of(lab, 1).await?;
        let west = LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 3)).await?;
        let latin: Vec<u8> = LEDGER.chars().map(u8::try_from).collect::<Result<_, _>>()?;
        let draft = west.root().join("ledger.draft");
        std::fs::write(&draft, latin)?;
        std::fs::rename(draft, west.root().join("manifests/ledger.yaml"))?;

        let client = federation.client()?;
        let addresses = BTreeSet::from(["192.0.2.51", "192.0.2.53"].map(str::to_owned));
        wait::until_true("the good endpoints are exported", WAIT_TIMEOUT, async || {
            let explained = client.explain("legacy/ledger", "west").await?;
            let endpoints = explained.decisions.iter().filter(|decision| decision.endpoint.is_some());
            Ok(endpoints.map(|endpoint| endpoint.address.clone()).collect::<BTreeSet<_>>() == addresses)
        })
        .await?;
        let explained = client.explain("legacy/ledger", "west").await?;
        let identity = explained
            .decisions
            .iter()
            .filter(|decision| decision.endpoint.is_some())
            .find_map(|decision| decision.spiffe_id.as_deref());
        ensure!(identity.is_some_and(|id| id.ends_with("/ns/store/sa/ledger")), "{identity:?}");

        // The ServiceExport's condition lists all invalid fields. Other interfaces show only the first.
        let wrong = ["endpoints[1].addresses[0]", "spec.ports[1]", "spec.selector", "endpoints[0].hostname"];
        let export = west.out().join("serviceexports/legacy.ledger.yaml");
        wait::until_true("the export's condition tells all", WAIT_TIMEOUT, async || {
            let text = std::fs::read_to_string(&export).context("no export is written yet")?;
            let more = [
                "build has a value",
                "helm.sh/chart is an ownership marker",
                "Pod store/ledger-0: metadata.annotations",
            ];
            Ok(wrong.iter().chain(&more).all(|expected| text.contains(expected)))
        })
        .await?;
        wait::until_true("explain tells", WAIT_TIMEOUT, async || {
            let troubles = client.explain("legacy/ledger", "west").await?.troubles;
            Ok(troubles.iter().any(|error| wrong.iter().any(|expected| error.message.contains(expected))))
        })
        .await?;
        wait::until_true(
            "the cluster's page tells, also of what belongs to no export",
            WAIT_TIMEOUT,
            async || {
                let view = client.cluster("west").await?.cluster.view.context("no view yet")?;
                let others = [
                    "legacy/ledger: ",
                    "line 20 is neither UTF-8",
                    "metadata.labels[topology.kubernetes.io/zone]",
                ];
                Ok(others.iter().all(|expected| view.error.contains(expected)))
            },
        )
        .await
        .map(drop)
    });
}
