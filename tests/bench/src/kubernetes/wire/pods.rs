//! Writes hundreds of thousands of Pods directly into etcd, in the API server's format. The API would need two requests per
//! running Pod and minutes in total. Watches report these Pods like any others.

use super::{Metadata, Time, envelope, metadata};
use crate::kubernetes::services::ServiceEndpoints;
use crate::simulated_proxy::NAMESPACE;
use anyhow::{Context, Result};
use prost::Message;
use sealane_tests::kubernetes::arguments::ETCD_PORT;
use std::net::{IpAddr, SocketAddr};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

/// The creation timestamp of all Pods, in 2026.
const CREATED: i64 = 1_780_000_000;

#[derive(Clone, PartialEq, Message)]
struct Pod {
    #[prost(message, optional, tag = "1")]
    metadata: Option<Metadata>,
    #[prost(message, optional, tag = "2")]
    spec: Option<PodSpec>,
    #[prost(message, optional, tag = "3")]
    status: Option<PodStatus>,
}

#[derive(Clone, PartialEq, Message)]
struct PodSpec {
    #[prost(message, repeated, tag = "2")]
    containers: Vec<Container>,
    #[prost(string, tag = "8")]
    account: String,
    #[prost(string, tag = "10")]
    node: String,
}

#[derive(Clone, PartialEq, Message)]
struct Container {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    image: String,
}

#[derive(Clone, PartialEq, Message)]
struct PodStatus {
    #[prost(string, tag = "1")]
    phase: String,
    #[prost(string, tag = "6")]
    address: String,
    #[prost(message, repeated, tag = "12")]
    addresses: Vec<PodAddress>,
}

#[derive(Clone, PartialEq, Message)]
struct PodAddress {
    #[prost(string, tag = "1")]
    ip: String,
}

/// etcd's request to put a value under a key.
#[derive(Clone, PartialEq, Message)]
struct EtcdPutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// etcd's response to a put. Its fields are ignored.
#[derive(Clone, PartialEq, Message)]
struct EtcdPutResponse {}

/// Writes Pods into a cluster's etcd.
pub(in crate::kubernetes) struct EtcdPodWriter(Channel);

impl EtcdPodWriter {
    /// Connects to the etcd at this address.
    pub(in crate::kubernetes) fn at(address: IpAddr) -> Result<Self> {
        let socket = SocketAddr::new(address, ETCD_PORT);
        Ok(EtcdPodWriter(Endpoint::from_shared(format!("http://{socket}"))?.connect_lazy()))
    }

    /// Writes an endpoint's Pod with the phase Running.
    pub(in crate::kubernetes) async fn put(&self, endpoints: &ServiceEndpoints, at: u32) -> Result<()> {
        let name = endpoints.pod(at);
        let value = envelope(["v1", "Pod"], &pod(endpoints, at));
        let put = EtcdPutRequest { key: format!("/registry/pods/{NAMESPACE}/{name}").into_bytes(), value };
        let mut etcd = Grpc::new(self.0.clone());
        etcd.ready().await.context("etcd takes nothing")?;
        let (path, codec) = (
            PathAndQuery::from_static("/etcdserverpb.KV/Put"),
            ProstCodec::<EtcdPutRequest, EtcdPutResponse>::default(),
        );
        etcd.unary(tonic::Request::new(put), path, codec).await.with_context(|| format!("the Pod {name}"))?;
        Ok(())
    }
}

fn pod(endpoints: &ServiceEndpoints, at: u32) -> Pod {
    let uid = format!("00000000-0000-4000-8000-{:06x}{at:06x}", endpoints.block);
    let address = endpoints.address(at);
    Pod {
        metadata: Some(Metadata {
            uid,
            created: Some(Time { seconds: CREATED }),
            ..metadata(endpoints.pod(at), "app", &endpoints.service)
        }),
        spec: Some(PodSpec {
            containers: vec![Container { name: "web".to_owned(), image: "web".to_owned() }],
            account: "web".to_owned(),
            node: endpoints.node(at),
        }),
        status: Some(PodStatus {
            phase: "Running".to_owned(),
            address: address.clone(),
            addresses: vec![PodAddress { ip: address }],
        }),
    }
}
