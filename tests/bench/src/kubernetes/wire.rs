//! Writes Kubernetes objects as protobuf, like Kubernetes' own controllers, which costs an API server far less than JSON.
//! Defines only the needed fields, numbered as in Kubernetes' `generated.proto` files.

mod pods;

use super::services::ServiceEndpoints;
use crate::simulated_proxy::NAMESPACE;
use anyhow::{Context, Result};
use kube::Client;
use prost::Message;
use std::collections::BTreeMap;
use tonic::codegen::http::{Method, Request};

pub(super) use pods::EtcdPodWriter;

/// The prefix of every protobuf-encoded Kubernetes object.
const MAGIC: &[u8] = b"k8s\0";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
/// The media type that asks the API server to respond with only the object's metadata, the smallest form.
const METADATA: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";

#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(message, optional, tag = "1")]
    kind: Option<TypeMeta>,
    #[prost(bytes = "vec", tag = "2")]
    raw: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct TypeMeta {
    #[prost(string, tag = "1")]
    api_version: String,
    #[prost(string, tag = "2")]
    kind: String,
}

#[derive(Clone, PartialEq, Message)]
struct Metadata {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "3")]
    namespace: String,
    /// The API server sets `uid` and `created`.
    #[prost(string, tag = "5")]
    uid: String,
    #[prost(message, optional, tag = "8")]
    created: Option<Time>,
    #[prost(btree_map = "string, string", tag = "11")]
    labels: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
struct Time {
    #[prost(int64, tag = "1")]
    seconds: i64,
}

#[derive(Clone, PartialEq, Message)]
struct EndpointSlice {
    #[prost(message, optional, tag = "1")]
    metadata: Option<Metadata>,
    #[prost(message, repeated, tag = "2")]
    endpoints: Vec<Endpoint>,
    #[prost(message, repeated, tag = "3")]
    ports: Vec<EndpointPort>,
    #[prost(string, tag = "4")]
    address_type: String,
}

#[derive(Clone, PartialEq, Message)]
struct Endpoint {
    #[prost(string, repeated, tag = "1")]
    addresses: Vec<String>,
    #[prost(message, optional, tag = "2")]
    conditions: Option<Conditions>,
    #[prost(message, optional, tag = "4")]
    target: Option<Reference>,
    #[prost(string, optional, tag = "6")]
    node: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
struct Conditions {
    #[prost(bool, optional, tag = "1")]
    ready: Option<bool>,
    #[prost(bool, optional, tag = "2")]
    serving: Option<bool>,
    #[prost(bool, optional, tag = "3")]
    terminating: Option<bool>,
}

#[derive(Clone, PartialEq, Message)]
struct Reference {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(string, tag = "2")]
    namespace: String,
    #[prost(string, tag = "3")]
    name: String,
}

#[derive(Clone, PartialEq, Message)]
struct EndpointPort {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    protocol: String,
    #[prost(int32, tag = "3")]
    port: i32,
}

/// Creates the EndpointSlice of a Service.
///
/// # Errors
/// Fails if the API server rejects it.
pub(super) async fn create_slice(client: &Client, endpoints: &ServiceEndpoints) -> Result<()> {
    write(client, Method::POST, slices(), SLICE, &slice(endpoints)).await
}

/// Replaces the EndpointSlice of a Service.
///
/// # Errors
/// Fails if the API server rejects it.
pub(super) async fn replace_slice(client: &Client, endpoints: &ServiceEndpoints) -> Result<()> {
    let path = format!("{}/{}", slices(), endpoints.slice());
    write(client, Method::PUT, path, SLICE, &slice(endpoints)).await
}

const SLICE: [&str; 2] = ["discovery.k8s.io/v1", "EndpointSlice"];

fn slices() -> String {
    format!("/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices")
}

async fn write(
    client: &Client,
    method: Method,
    path: String,
    kind: [&str; 2],
    object: &impl Message,
) -> Result<()> {
    let request = Request::builder().method(method).uri(&path);
    let request = request.header("content-type", PROTOBUF).header("accept", METADATA);
    let request = request.body(envelope(kind, object))?;
    client.request_text(request).await.map(drop).with_context(|| format!("can not write {path}"))
}

/// Encodes an object as it is sent and as etcd stores it.
fn envelope([api_version, kind]: [&str; 2], object: &impl Message) -> Vec<u8> {
    let kind = TypeMeta { api_version: api_version.to_owned(), kind: kind.to_owned() };
    let envelope = Envelope { kind: Some(kind), raw: object.encode_to_vec() };
    [MAGIC, &envelope.encode_to_vec()].concat()
}

fn metadata(name: String, label: &str, value: &str) -> Metadata {
    let labels = BTreeMap::from([(label.to_owned(), value.to_owned())]);
    Metadata { name, namespace: NAMESPACE.to_owned(), labels, ..Metadata::default() }
}

fn slice(endpoints: &ServiceEndpoints) -> EndpointSlice {
    let conditions = Conditions { ready: Some(true), serving: Some(true), terminating: Some(false) };
    let endpoint = |at: u32| Endpoint {
        addresses: vec![endpoints.address(at)],
        conditions: Some(conditions.clone()),
        target: endpoints.pods.then(|| Reference {
            kind: "Pod".to_owned(),
            namespace: NAMESPACE.to_owned(),
            name: endpoints.pod(at),
        }),
        node: endpoints.pods.then(|| endpoints.node(at)),
    };
    EndpointSlice {
        metadata: Some(metadata(endpoints.slice(), "kubernetes.io/service-name", &endpoints.service)),
        endpoints: (0..endpoints.count).map(endpoint).collect(),
        ports: vec![EndpointPort { name: "http".to_owned(), protocol: "TCP".to_owned(), port: 8080 }],
        address_type: "IPv4".to_owned(),
    }
}
