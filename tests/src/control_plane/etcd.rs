//! Reads and writes an API server's objects directly in etcd, through etcd's JSON gateway.

use anyhow::{Context, Result, ensure};
use data_encoding::BASE64;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The range of keys that holds all Kubernetes objects. Its end is exclusive, and `0` follows `/` in ASCII.
const OBJECT_RANGE: (&str, &str) = ("/registry/", "/registry0");
/// The key prefixes of the leases that the API server renews by itself.
const SERVER_LEASES: [&str; 3] =
    ["/registry/leases/kube-system/apiserver-", "/registry/masterleases/", "/registry/peerserverleases/"];

/// The base64-encoded value of each key.
pub(super) type EtcdSnapshot = BTreeMap<String, String>;

/// A client of the etcd at this address. Its requests have no timeout of their own.
#[derive(Debug, Clone, Copy)]
pub(super) struct EtcdClient(pub(super) SocketAddr);

impl EtcdClient {
    /// Reads all objects except the API server's own leases.
    pub(super) async fn snapshot(self) -> Result<EtcdSnapshot> {
        let range = json!({"key": encode(OBJECT_RANGE.0), "range_end": encode(OBJECT_RANGE.1)});
        let response = self.post("range", &range).await?;
        let mut snapshot = EtcdSnapshot::new();
        for entry in response["kvs"].as_array().context("etcd has no objects")? {
            let key = entry["key"].as_str().context("an etcd entry has no key")?;
            let key = String::from_utf8(BASE64.decode(key.as_bytes())?)?;
            if !SERVER_LEASES.iter().any(|prefix| key.starts_with(prefix)) {
                snapshot.insert(key, entry["value"].as_str().unwrap_or_default().to_owned());
            }
        }
        Ok(snapshot)
    }

    /// Deletes the keys that `baseline` lacks, and restores those that differ from it. Returns the affected keys.
    pub(super) async fn revert_to(self, baseline: &EtcdSnapshot) -> Result<Vec<String>> {
        let current = self.snapshot().await?;
        let mut reverted = Vec::new();
        for key in current.keys().filter(|key| !baseline.contains_key(*key)) {
            self.post("deleterange", &json!({"key": encode(key)})).await?;
            reverted.push(key.clone());
        }
        for (key, value) in baseline.iter().filter(|(key, value)| current.get(*key) != Some(*value)) {
            self.post("put", &json!({"key": encode(key), "value": value})).await?;
            reverted.push(key.clone());
        }
        Ok(reverted)
    }

    async fn post(self, method: &str, body: &Value) -> Result<Value> {
        let (address, body) = (self.0, body.to_string());
        // Use HTTP/1.0, so that the response is not chunked and ends when the connection closes.
        let request = format!(
            "POST /v3/kv/{method} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = TcpStream::connect(address).await.context("cannot connect to etcd")?;
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        let (head, body) = response.split_once("\r\n\r\n").context("etcd's response is incomplete")?;
        ensure!(head.split_whitespace().nth(1) == Some("200"), "etcd rejected {method}: {response}");
        Ok(serde_json::from_str(body)?)
    }
}

fn encode(key: &str) -> String {
    BASE64.encode(key.as_bytes())
}
