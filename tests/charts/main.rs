//! Tests of the Helm charts with real Helm: what they render and reject, and that they agree with the code and the docs.

mod ingress;
mod monitoring;
mod node_proxy;
mod post_quantum;
mod released;
mod rendered;
mod values;

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use sealane_tests::charts::golden::GoldenRender;
use sealane_tests::charts::{CHARTS, RELEASE, containers, helm, objects, path, pod, readme, render, root};
use sealane_tests::oci::product;
use sealane_tests::tools::{self, HELM};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tracing_subscriber::EnvFilter;

/// Helm values that enable a gateway with a public address.
const GATEWAY: &str = "gateway.enabled=true,cluster.gatewayAddresses={gw.example.org:15443}";

/// Helm values that enable the web UI with sign-in.
const WEB: &[&str] = &[
    "web.enabled=true",
    "web.certificateSecret=pages",
    "web.issuer=https://id.example.org",
    "web.audience=sealane",
    "web.readerGroups={dev}",
    "web.operatorGroups={on-call}",
    "web.adminGroups={ops}",
];

/// Whether Helm is available. Otherwise skips the test with a warning.
fn helm_available(test: &str) -> bool {
    match tools::missing(&[&HELM]) {
        Some(reason) => {
            sealane_tests::skip(test, &reason);
            false
        }
        None => true,
    }
}

/// Every object that any chart renders with any values file, including release-only objects.
fn all_rendered_objects() -> Result<Vec<(String, Value)>> {
    let mut all = Vec::new();
    for golden in GoldenRender::all()? {
        let name = format!("{} {}", golden.chart, golden.variant.as_deref().unwrap_or("values"));
        all.extend(objects(&golden.render()?)?.into_iter().map(|o| (name.clone(), o)));
    }
    let release = objects(&render(
        "sealane-cluster",
        None,
        &[RELEASE, "injection.enabled=true", "ingress.namespaces={shop}"],
    )?)?;
    all.extend(release.into_iter().map(|o| ("sealane-cluster release".to_owned(), o)));
    let web = objects(&render("sealane-federation", None, WEB)?)?;
    all.extend(web.into_iter().map(|o| ("sealane-federation web".to_owned(), o)));
    Ok(all)
}

#[test]
fn helm_lint_passes() -> Result<()> {
    if !helm_available("helm_lint_passes") {
        return Ok(());
    }
    for golden in GoldenRender::all()? {
        let directory = path(golden.chart).to_string_lossy().into_owned();
        let file = golden.variant.map(|v| format!("{directory}/{v}.yaml"));
        let mut arguments = vec!["lint", "--strict", "--quiet", &directory];
        if let Some(file) = &file {
            arguments.extend(["--values", file]);
        }
        helm(&arguments)?;
    }
    Ok(())
}

/// The documents of a render, without their trailing blank lines, in which Helm versions differ.
fn documents(render: &str) -> impl Iterator<Item = &str> {
    render.split("\n---\n").map(str::trim_end)
}

#[test]
fn every_values_file_renders_as_recorded() -> Result<()> {
    if !helm_available("every_values_file_renders_as_recorded") {
        return Ok(());
    }
    let mut golden_files = BTreeSet::new();
    for golden in GoldenRender::all()? {
        let file = golden.path();
        let recorded = std::fs::read_to_string(&file).unwrap_or_default();
        assert!(
            documents(&golden.render()?).eq(documents(&recorded)),
            "{} is not what is rendered now: run `cargo run -p sealane-tests --bin charts -- update` and look at the \
             difference",
            file.display()
        );
        golden_files.insert(file.canonicalize()?);
    }
    for chart in CHARTS {
        for entry in std::fs::read_dir(root().join("tests/golden").join(chart))? {
            let file = entry?.path().canonicalize()?;
            assert!(golden_files.contains(&file), "{} belongs to no values file", file.display());
        }
    }
    Ok(())
}

#[test]
fn readme_tables_match_the_values_comments() -> Result<()> {
    for chart in CHARTS {
        let written = std::fs::read_to_string(readme::readme(chart))?;
        assert!(
            readme::updated(chart)? == written,
            "{chart}/README.md: run `cargo run -p sealane-tests --bin charts -- update`"
        );
    }
    Ok(())
}

/// The subcommand that a container runs. Fails unless the program accepts all of its arguments.
fn parsed_subcommand(container: &Value, object: &Value) -> Result<String> {
    let arguments = container["args"].as_array().context("a container without arguments")?;
    let arguments = arguments.iter().filter_map(Value::as_str).map(|a| match a.contains("$(") {
        true => bail!("{a} is expanded by nobody"),
        false => Ok(a),
    });
    let mut line = vec!["sealane"];
    line.extend(arguments.collect::<Result<Vec<_>>>()?);
    // The values of the environment variables that Kubernetes would provide to the pod.
    let own = format!("{}-0", object["metadata"]["name"].as_str().unwrap_or_default());
    if line[1] == "kubernetes" && ["enter", "attend"].contains(&line[2]) {
        line.extend(["--pod", &own]);
    }
    sealane::args::Args::try_parse_from(&line).with_context(|| format!("{line:?}"))?;
    let filters = line.iter().filter_map(|a| a.strip_prefix("--log="));
    for filter in filters {
        EnvFilter::try_new(filter).with_context(|| filter.to_owned())?;
    }
    Ok(line[1].to_owned())
}

#[test]
fn image_name_is_consistent() -> Result<()> {
    if !helm_available("image_name_is_consistent") {
        return Ok(());
    }
    let digest = format!("image.digest=sha256:{}", "0".repeat(64));
    let expected = [
        (vec![], format!("sealane:{}", env!("CARGO_PKG_VERSION"))),
        (vec!["image.registry=r.example.org", "image.tag=t"], "r.example.org/sealane:t".to_owned()),
        (
            vec!["global.imageRegistry=g.example.org", "image.registry=r.example.org", &digest],
            format!("g.example.org/sealane@sha256:{}", "0".repeat(64)),
        ),
    ];
    for (set, image) in expected {
        for chart in ["sealane-federation", "sealane-cluster"] {
            let objects = objects(&render(chart, None, &set)?)?;
            let images = objects.iter().flat_map(containers).map(|c| c["image"].clone()).collect::<Vec<_>>();
            assert!(
                !images.is_empty() && images.iter().all(|i| *i == json!(image)),
                "{chart} {set:?}: {images:?}"
            );
        }
    }
    // The charts must reference the image that `sealane-image` builds.
    assert_eq!(product::default_name(), format!("docker.io/library/sealane:{}", env!("CARGO_PKG_VERSION")));
    for chart in CHARTS {
        let stated = std::fs::read_to_string(path(chart).join("Chart.yaml"))?;
        for key in ["version", "appVersion"] {
            let line = format!("{key}: {}", env!("CARGO_PKG_VERSION"));
            assert!(stated.lines().any(|l| l == line), "{chart}/Chart.yaml does not say {line}");
        }
    }
    Ok(())
}

#[test]
fn every_container_is_started_with_arguments_that_the_program_knows() -> Result<()> {
    if !helm_available("every_container_is_started_with_arguments_that_the_program_knows") {
        return Ok(());
    }
    let mut seen = BTreeSet::new();
    for (name, object) in all_rendered_objects()? {
        for container in containers(&object) {
            seen.insert(parsed_subcommand(container, &object).with_context(|| name.clone())?);
        }
    }
    assert_eq!(
        seen,
        BTreeSet::from(
            ["agent", "backup", "federation", "kubernetes", "proxy", "uninstall"].map(str::to_owned)
        )
    );
    Ok(())
}

#[test]
fn pods_meet_the_restricted_security_standard() -> Result<()> {
    if !helm_available("pods_meet_the_restricted_security_standard") {
        return Ok(());
    }
    let mut pods = 0;
    for (name, object) in all_rendered_objects()? {
        let pod = pod(&object);
        if pod.is_null() {
            continue;
        }
        pods += 1;
        let of = |key: &str| pod["securityContext"][key].clone();
        let user = json!(product::USER);
        assert_eq!(
            (of("runAsNonRoot"), of("runAsUser"), of("runAsGroup")),
            (json!(true), user.clone(), user),
            "{name}"
        );
        assert_eq!(of("seccompProfile"), json!({"type": "RuntimeDefault"}), "{name}");
        for key in ["hostNetwork", "hostPID", "hostIPC"] {
            assert!(pod[key].is_null(), "{name}: {key}");
        }
        for volume in pod["volumes"].as_array().into_iter().flatten() {
            assert!(volume["hostPath"].is_null(), "{name}: {volume}");
        }
        for container in containers(&object) {
            let expected = json!({
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": {"drop": ["ALL"]},
            });
            assert_eq!(container["securityContext"], expected, "{name}");
            let resources = &container["resources"];
            assert!(resources["requests"].is_object() && resources["limits"]["memory"].is_string(), "{name}");
        }
    }
    assert!(pods > 0);
    Ok(())
}

/// OpenShift rejects pods that set a user ID, so the charts set none there. With the same values, other clusters still run
/// the pods as the image's user.
#[test]
fn openshift_chooses_the_user_of_every_pod() -> Result<()> {
    if !helm_available("openshift_chooses_the_user_of_every_pod") {
        return Ok(());
    }
    for chart in CHARTS {
        let directory = path(chart).to_string_lossy().into_owned();
        let users = |more: &[&str]| -> Result<BTreeSet<String>> {
            let rendered = helm(&[&["template", "sealane", &directory], more].concat())?;
            let rendered = objects(&rendered)?;
            let pods = rendered.iter().map(pod).filter(|pod| !pod.is_null());
            let user = |pod: &Value| {
                ["runAsUser", "runAsGroup", "fsGroup"].map(|key| pod["securityContext"][key].to_string())
            };
            Ok(pods.flat_map(user).collect())
        };
        let (ours, theirs) =
            (BTreeSet::from([product::USER.to_string()]), BTreeSet::from(["null".to_owned()]));
        // Simulate OpenShift by its API version, which `helm install` discovers and Argo CD passes to Helm.
        let found = ["--api-versions", "security.openshift.io/v1"];
        assert_eq!(users(&[])?, ours, "{chart}");
        assert_eq!(users(&found)?, theirs, "{chart}");
        assert_eq!(users(&["--set", "openshift=always"])?, theirs, "{chart}");
        assert_eq!(users(&[&found[..], &["--set", "openshift=never"]].concat())?, ours, "{chart}");
    }
    Ok(())
}

/// The rows of a document's table whose header row starts with `header`, without that row.
fn table(document: &str, header: &str) -> Result<Vec<Vec<String>>> {
    let text = std::fs::read_to_string(root().join(document)).with_context(|| document.to_owned())?;
    let at = text.find(header).with_context(|| format!("{document} has no table {header}"))?;
    let lines = text[at..].lines().take_while(|l| l.starts_with('|'));
    let cells = |l: &str| l.trim_matches('|').split('|').map(|c| c.trim().replace('`', "")).collect();
    Ok(lines.skip(2).map(cells).collect())
}

/// Formats a list of ports as lines such as `agent 7450/TCP`.
fn ports(of: &Value, number: &str, owner: &str) -> Vec<String> {
    let ports = of["ports"].as_array().into_iter().flatten();
    ports.map(|p| format!("{owner} {}/{}", p[number], p["protocol"].as_str().unwrap_or("TCP"))).collect()
}

/// The ingress ports of a NetworkPolicy. Empty for other objects.
fn ingress_ports(policy: &Value) -> impl Iterator<Item = &Value> {
    let rules = policy["spec"]["ingress"].as_array().into_iter().flatten();
    rules.flat_map(|rule| rule["ports"].as_array().into_iter().flatten())
}

/// The docs must list the egress of servers and backups, because users write their egress NetworkPolicies from that table.
#[test]
fn docs_list_the_egress_of_servers_and_backups() -> Result<()> {
    let rows = table("docs/guides/network-policies.md", "| pods |")?;
    for (pods, needed) in [
        ("federation servers", &["7443/TCP", "7444/TCP", "bucket"][..]),
        ("backups", &["7444/TCP", "bucket"]),
    ] {
        let row =
            rows.iter().find(|row| row[0].contains(pods)).with_context(|| format!("no row for {pods}"))?;
        ensure!(needed.iter().all(|it| row[1].contains(it)), "{pods} must reach {needed:?}");
    }
    Ok(())
}

#[test]
fn the_ports_of_the_charts_are_those_of_the_docs() -> Result<()> {
    if !helm_available("the_ports_of_the_charts_are_those_of_the_docs") {
        return Ok(());
    }
    let mut rendered = BTreeSet::new();
    let mut all = objects(&render(
        "sealane-federation",
        None,
        &[&["metrics.enabled=true", "bundles.enabled=true"][..], WEB].concat(),
    )?)?;
    all.extend(objects(&render("sealane-cluster", None, &[GATEWAY, "injection.enabled=true"])?)?);
    for object in &all {
        for container in containers(object) {
            let name = container["name"].as_str().context("a container has a name")?;
            rendered.extend(ports(container, "containerPort", &format!("container {name}")));
        }
        if object["kind"] == "Service" {
            let name = object["metadata"]["name"].as_str().context("a Service has a name")?;
            rendered.extend(ports(&object["spec"], "port", &format!("Service {name}")));
        }
        // Take port ranges from the NetworkPolicies, because a container spec cannot declare a port range.
        for port in ingress_ports(object).filter(|port| !port["endPort"].is_null()) {
            let component = &object["spec"]["podSelector"]["matchLabels"]["app.kubernetes.io/component"];
            let component = component.as_str().context("a NetworkPolicy is for a component")?;
            rendered.insert(format!("container {component} {} to {}/TCP", port["port"], port["endPort"]));
        }
    }
    let documented = table("docs/reference/ports.md", "| what | port |")?.into_iter();
    let documented = documented.map(|row| format!("{} {}", row[0], row[1])).collect::<BTreeSet<_>>();
    assert_eq!(rendered, documented);
    Ok(())
}

/// One table row for each resource in an object's RBAC rules.
fn rules(object: &Value) -> Vec<String> {
    let strings = |value: &Value| {
        value
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    let mut rows = Vec::new();
    for rule in object["rules"].as_array().into_iter().flatten() {
        for group in strings(&rule["apiGroups"]) {
            for resource in strings(&rule["resources"]) {
                let resource = if group.is_empty() { resource } else { format!("{resource}.{group}") };
                let (names, verbs) =
                    (strings(&rule["resourceNames"]).join(", "), strings(&rule["verbs"]).join(", "));
                let (kind, name) = (&object["kind"], &object["metadata"]["name"]);
                let owner = format!("{} {}", kind.as_str().unwrap_or("?"), name.as_str().unwrap_or("?"));
                rows.push(format!("{owner} | {resource} | {names} | {verbs}"));
            }
        }
    }
    rows
}

#[test]
fn every_rbac_rule_is_in_the_golden_list_with_its_reason() -> Result<()> {
    if !helm_available("every_rbac_rule_is_in_the_golden_list_with_its_reason") {
        return Ok(());
    }
    let charts = [
        (
            "sealane-cluster",
            &[
                RELEASE,
                "rbac.aggregate.edit=true",
                "rbac.coreDNS.create=true",
                "openshift=always",
                "injection.enabled=true",
                "nodeProxy.enabled=true",
                "ingress.namespaces={shop}",
            ][..],
        ),
        ("sealane-federation", &["backup.enabled=true", "backup.destination=s3://safe"]),
        ("sealane-crds", &[]),
    ];
    for (chart, set) in charts {
        let objects = objects(&render(chart, None, set)?)?;
        let mut rendered = objects.iter().flat_map(rules).collect::<Vec<_>>();
        let document = format!("charts/{chart}/RBAC.md");
        let listed = table(&document, "| role |")?;
        for row in &listed {
            let needs = row.last().context("a row has cells")?;
            ensure!(!needs.is_empty(), "{document}: {row:?} says nobody who needs it");
            for file in needs.split(", ").filter(|need| need.ends_with(".rs")) {
                ensure!(root().join(file).is_file(), "{document}: {row:?} names a file that is not there");
            }
        }
        let mut documented = listed.iter().map(|row| row[..4].join(" | ")).collect::<Vec<_>>();
        rendered.sort();
        documented.sort();
        assert_eq!(rendered, documented, "{document}");
    }
    Ok(())
}

/// Checks that the NetworkPolicies allow exactly the served ports. The test clusters do not enforce NetworkPolicies, so
/// otherwise only users would notice a forgotten port.
#[test]
fn network_policies_allow_exactly_the_served_ports() -> Result<()> {
    if !helm_available("network_policies_allow_exactly_the_served_ports") {
        return Ok(());
    }
    let somebody = "networkPolicy.metricsFrom[0].namespaceSelector.matchLabels.name=monitoring";
    let mut found = 0;
    for (chart, set) in [("sealane-cluster", &[GATEWAY, somebody][..]), ("sealane-federation", WEB)] {
        let objects = objects(&render(chart, None, set)?)?;
        for policy in objects.iter().filter(|o| o["kind"] == "NetworkPolicy") {
            let chosen = policy["spec"]["podSelector"]["matchLabels"].as_object().context("no labels")?;
            let is_chosen = |o: &&Value| {
                let labels = &o["spec"]["template"]["metadata"]["labels"];
                chosen.iter().all(|(name, value)| labels[name] == *value)
            };
            let served: BTreeSet<String> = (objects.iter().filter(is_chosen).flat_map(containers))
                .flat_map(|container| container["ports"].as_array().into_iter().flatten())
                .map(|port| format!("{}/{}", port["containerPort"], port["protocol"]))
                .collect();
            // Skip port ranges here: another test compares them with the docs.
            let let_in: BTreeSet<String> = ingress_ports(policy)
                .filter(|port| port["endPort"].is_null())
                .map(|port| format!("{}/{}", port["port"], port["protocol"]))
                .collect();
            assert_eq!(let_in, served, "{}", policy["metadata"]["name"]);
            ensure!(!served.is_empty(), "{} is for no pod", policy["metadata"]["name"]);
            found += 1;
        }
    }
    assert_eq!(found, 3);
    Ok(())
}

#[test]
fn health_checks_of_load_balancers_reach_the_gateways_alone() -> Result<()> {
    if !helm_available("health_checks_of_load_balancers_reach_the_gateways_alone") {
        return Ok(());
    }
    let balancer = "networkPolicy.healthChecksFrom[0].ipBlock.cidr=10.1.0.0/16";
    let objects = objects(&render("sealane-cluster", None, &[GATEWAY, balancer])?)?;
    let mut admitting = Vec::new();
    for policy in objects.iter().filter(|o| o["kind"] == "NetworkPolicy") {
        let rules = policy["spec"]["ingress"].as_array().into_iter().flatten();
        let of_balancer = rules.filter(|rule| rule["from"] == json!([{"ipBlock": {"cidr": "10.1.0.0/16"}}]));
        admitting.extend(of_balancer.map(|rule| json!([policy["metadata"]["name"], rule["ports"]])));
    }
    assert_eq!(admitting, [json!(["sealane-gateway", [{"port": 15100, "protocol": "TCP"}]])]);
    Ok(())
}

#[test]
fn rbac_has_no_wildcards_or_cross_namespace_secrets() -> Result<()> {
    if !helm_available("rbac_has_no_wildcards_or_cross_namespace_secrets") {
        return Ok(());
    }
    for (name, object) in all_rendered_objects()? {
        for row in rules(&object) {
            assert!(!row.contains('*'), "{name}: {row}");
            let cluster_wide = object["kind"] == "ClusterRole";
            assert!(!(cluster_wide && row.contains("| secrets |")), "{name}: {row}");
            assert!(!row.contains("escalate") && !row.contains("impersonate"), "{name}: {row}");
        }
    }
    Ok(())
}

#[test]
fn service_ip_families_match_the_listen_addresses() -> Result<()> {
    if !helm_available("service_ip_families_match_the_listen_addresses") {
        return Ok(());
    }
    let cases = [
        ("sealane-cluster", [GATEWAY, "agent.listenAddress=", "gateway.listenAddress="]),
        ("sealane-federation", ["external.enabled=false", "servers.listenAddress=", ""]),
    ];
    for (chart, values) in cases {
        let v4 = || json!(["IPv4"]);
        // A wildcard listener serves whichever family the cluster has, even IPv6 only.
        let heard = [
            ("", "SingleStack", Value::Null),
            ("0.0.0.0", "SingleStack", v4()),
            ("[::]", "PreferDualStack", Value::Null),
        ];
        for (address, policy, families) in heard {
            let values = values.iter().filter(|v| !v.is_empty());
            let set: Vec<String> = values
                .map(|v| if v.ends_with('=') { format!("{v}{address}") } else { (*v).to_owned() })
                .collect();
            let rendered =
                objects(&render(chart, None, &set.iter().map(String::as_str).collect::<Vec<_>>())?)?;
            let services: Vec<_> = rendered.iter().filter(|o| o["kind"] == "Service").collect();
            ensure!(services.len() > 1, "{chart}");
            for service in services {
                let spec = &service["spec"];
                ensure!(
                    spec["ipFamilyPolicy"] == policy && spec["ipFamilies"] == families,
                    "{chart}: {service}"
                );
            }
        }
    }
    Ok(())
}

/// Only an install marks the federation's Secret as new. In an upgrade the Secret already existed, so no server may found a
/// new federation with it.
#[test]
fn only_an_install_marks_the_secret_as_new() -> Result<()> {
    if !helm_available("only_an_install_marks_the_secret_as_new") {
        return Ok(());
    }
    let chart = path("sealane-federation").to_string_lossy().into_owned();
    for (more, expected) in [(&[][..], json!("true")), (&["--is-upgrade"][..], Value::Null)] {
        let rendered = helm(&[&["template", "sealane", &chart][..], more].concat())?;
        let rendered = objects(&rendered)?;
        let secret = rendered.iter().find(|o| o["kind"] == "Secret").context("no Secret")?;
        assert_eq!(secret["metadata"]["annotations"]["sealane.dev/unused"], expected);
    }
    Ok(())
}
