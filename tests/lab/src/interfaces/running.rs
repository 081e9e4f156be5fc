//! Collects routes, JSON keys and metrics from a running federation.

use super::{Interfaces, keys};
use crate::{ClusterPair, call};
use anyhow::{Context, Result};
use sealane_demo::harness::{LocalLab, http};
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;

/// The wait for periodic reports. It is longer than the report interval from proxies to agents to servers.
const SETTLE_DELAY: Duration = Duration::from_secs(25);

/// Commands that print JSON with `--output=json`. Words in capitals are paths. An older version may lack a command.
const COMMANDS: [&str; 21] = [
    "status",
    "clusters",
    "clusters west",
    "services",
    "services shop/echo",
    "endpoints shop/echo --from east",
    "explain shop/echo --from east",
    "check",
    "check shop/echo --from east",
    "history",
    "what-if --cluster-down west",
    "problem no-majority",
    "upgrade --check",
    "token create --cluster north",
    "reader create ada --out OUT",
    "backup OUT",
    "diagnose OUT",
    "cluster add south --jwks JWKS",
    "cluster remove south",
    "cluster confirm-lapses",
    "server raise-version",
];

/// The URL paths that the plain HTTP admin ports serve. They have no OpenAPI document.
const ADMIN_PATHS: [&str; 8] =
    ["/config", "/connections", "/drain", "/livez", "/metrics", "/proxies", "/readyz", "/status"];

/// A federation of two clusters with one working and one failing service, from which the public interfaces are sampled.
pub(super) struct InterfaceScenario {
    lab: LocalLab,
    pair: ClusterPair,
}

impl InterfaceScenario {
    pub(super) async fn start(lab: &LocalLab) -> Result<Self> {
        let pair = ClusterPair::new(lab, 1).await?;
        pair.west.serve("shop", "cart", 80)?;
        pair.west.export("shop", "cart")?;
        std::fs::write(lab.path().join("JWKS"), crate::released::JWKS)?;
        Ok(InterfaceScenario { lab: lab.clone(), pair })
    }

    /// Collects the running programs' public interfaces, after every periodic report has arrived.
    pub(super) async fn settled(&self) -> Result<Interfaces> {
        self.sample().await?;
        tokio::time::sleep(SETTLE_DELAY).await;
        self.sample().await
    }

    /// Collects the public interfaces (routes, JSON keys, metrics) that the running programs expose now.
    pub(super) async fn sample(&self) -> Result<Interfaces> {
        let ClusterPair { federation, east, west } = &self.pair;
        call(east, "echo").await?;
        // `cart` has no endpoints, so this call fails. Failure metrics exist only after a failure.
        let _refused = call(east, "cart").await;
        let client = federation.client()?;
        let server = client.context().servers().first().context("the context has no server")?;
        let mut found =
            of_openapi(&serde_json::from_str(&client.server_text(server, "openapi.json").await?)?);
        for (program, address) in [
            ("server", federation.servers[0].metrics),
            ("agent", east.agent_admin()),
            ("agent", west.agent_admin()),
            ("proxy", east.pod("client")?.admin),
            ("proxy", west.pod("echo-1")?.admin),
            ("proxy", west.gateway_admin()),
        ] {
            found.extend(of_admin_port(program, address).await?);
        }
        for command in COMMANDS {
            let keys = keys::of_value(&self.run(command).await?);
            found.extend(keys.iter().map(|key| format!("json sealane {command} {key}")));
            // `--help` does not list `SEALANE_CONTEXT`. This test passes the credentials only through that variable, so
            // output from `sealane status` proves that the variable works.
            if command == "status" && !keys.is_empty() {
                found.insert("env SEALANE_CONTEXT".to_owned());
            }
        }
        Ok(found)
    }

    /// Runs a command and parses its JSON output, whatever the exit code. Returns null if the output is not JSON.
    async fn run(&self, command: &str) -> Result<Value> {
        let folder = tempfile::tempdir_in(self.lab.path())?;
        let args = command.split(' ').map(|arg| match arg {
            "OUT" => folder.path().join("out").display().to_string(),
            "JWKS" => self.lab.path().join(arg).display().to_string(),
            _ => arg.to_owned(),
        });
        let args: Vec<String> = args.chain(["--output=json".to_owned()]).collect();
        let context = [("SEALANE_CONTEXT".to_owned(), self.pair.federation.context.display().to_string())];
        let output = self.lab.launcher().with(&context).output(&args).await?;
        Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
    }
}

async fn of_admin_port(program: &str, address: SocketAddr) -> Result<Interfaces> {
    let mut found = Interfaces::new();
    for path in ADMIN_PATHS {
        let answer = http::get(address, path).await?;
        if answer.status == 404 {
            continue;
        }
        found.insert(format!("route {program} {path}"));
        if path == "/metrics" {
            found.extend(of_metrics(&String::from_utf8_lossy(&answer.body)));
        }
        let keys = keys::of_value(&answer.json().unwrap_or_default());
        found.extend(keys.iter().map(|key| format!("json {program} {path} {key}")));
    }
    Ok(found)
}

/// The interface entries for a metrics scrape: each metric's name, alone and with each of its label names.
fn of_metrics(text: &str) -> Interfaces {
    let mut found = Interfaces::new();
    for line in text.lines().filter(|line| line.starts_with("sealane_")) {
        let (name, rest) = line.split_once(['{', ' ']).unwrap_or((line, ""));
        let labels = rest.split("\",").filter_map(|label| Some(label.split_once("=\"")?.0));
        found.extend(labels.map(|label| format!("metric {name} {label}")));
        found.insert(format!("metric {name}"));
    }
    found
}

/// Every OpenAPI operation with its query parameters, and the keys of its requests and responses.
fn of_openapi(document: &Value) -> Interfaces {
    let members = |value: &Value| value.as_object().cloned().unwrap_or_default();
    let mut found = Interfaces::new();
    for (path, item) in members(&document["paths"]) {
        for (method, operation) in members(&item) {
            let route = format!("{} {path}", method.to_uppercase());
            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                let name = parameter["name"].as_str().filter(|_| parameter["in"] == "query");
                found.extend(name.map(|name| format!("route {route}?{name}")));
            }
            let request = ("request".to_owned(), operation["requestBody"].clone());
            for (status, body) in members(&operation["responses"]).into_iter().chain([request]) {
                let keys = keys::of_schema(&body["content"]["application/json"]["schema"], document);
                found.extend(keys.iter().map(|key| format!("json {route} {status} {key}")));
            }
            found.insert(format!("route {route}"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_gives_its_name_and_its_labels() {
        let text = "# TYPE sealane_a counter\nsealane_a_total{b=\"1,2\",c=\"\"} 3\nsealane_d 4\n# EOF\n";
        let expected = [
            "metric sealane_a_total",
            "metric sealane_a_total b",
            "metric sealane_a_total c",
            "metric sealane_d",
        ];
        assert_eq!(Vec::from_iter(of_metrics(text)), expected);
    }
}
