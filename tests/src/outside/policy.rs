//! An EgressPolicy for the outside hosts, and what it must allow and refuse.

use super::{OutsideClient, OutsideReply};
use crate::blocking_http;
use anyhow::{Context, Result, ensure};
use std::io::BufReader;

/// The policy `shop/listed`, with this pod selector.
#[must_use]
pub fn manifest(selector: &str) -> String {
    format!(
        "apiVersion: sealane.dev/v1alpha1
kind: EgressPolicy
metadata: {{name: listed, namespace: shop}}
spec:
  podSelector: {selector}
  rules:
    - {{hosts: [Api.outside.test., v6.outside.test, '*.files.outside.test'], ports: [80, 443]}}
    - {{hosts: [db-1.outside.test, db-2.outside.test, rotating.outside.test], ports: [3306], protocol: TCP}}
"
    )
}

/// Checks the connections of a pod that the policy selects.
pub fn check(client: &OutsideClient) -> Result<()> {
    let (api, other) = (client.resolve("api")?, client.resolve("other")?);
    ensure!(client.https("api").context("an allowed name")?.server == api);
    client.https("bucket.files").context("a wildcard whose addresses rotate")?;
    ensure!(
        client.https("other").is_err() && client.database("other").is_err(),
        "an unlisted host is reached"
    );
    ensure!(client.https_at(other, "api")?.server == api, "a forged server name opens another address");
    ensure!(client.https_at(other, "loopback.files").is_err(), "a name leads to loopback");
    for host in ["db-1", "db-2"] {
        client.database(host).context(host)?;
    }
    let mut connection = BufReader::new(blocking_http::connect((other, 80).into())?);
    let (_, body) = blocking_http::get(&mut connection, "API.outside.test.:80", "/", "")?;
    ensure!(body.parse::<OutsideReply>().context(body)?.server == api, "a forged Host opens another address");
    let (status, body) = blocking_http::get(&mut connection, "other.outside.test", "/", "")?;
    ensure!(
        status == 403 && body.contains("shop/listed"),
        "the connection's second request gets {status}: {body}"
    );
    Ok(())
}
