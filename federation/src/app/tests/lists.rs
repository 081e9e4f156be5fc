//! Tests of pagination, filters, ETags and unknown parameters.

use super::harness::TestServers;
use sealane_api::{Clusters, Services};
use serde::de::DeserializeOwned;

async fn list<T: DeserializeOwned>(bench: &TestServers, path: &str) -> T {
    let (status, body) = bench.get(1, path).await;
    assert_eq!(status, 200, "{path}: {}", String::from_utf8_lossy(&body));
    serde_json::from_slice(&body).unwrap()
}

async fn services(bench: &TestServers, query: &str) -> (Vec<String>, Option<String>) {
    let list: Services = list(bench, &format!("/api/v1/services{query}")).await;
    (list.services.iter().map(|s| format!("{}/{}", s.namespace, s.name)).collect(), list.next)
}

async fn clusters(bench: &TestServers, query: &str) -> (Vec<String>, Option<String>) {
    let list: Clusters = list(bench, &format!("/api/v1/clusters{query}")).await;
    (list.clusters.into_iter().map(|cluster| cluster.name).collect(), list.next)
}

fn all(names: &[&str]) -> (Vec<String>, Option<String>) {
    (names.iter().map(|name| (*name).to_owned()).collect(), None)
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_are_filtered_and_paginated() {
    let bench = TestServers::new().await;
    let (east, west) = (bench.member(1, "east").await, bench.member(1, "west").await);
    let _east = east.publish(&bench, 1, 1, &["bank/pay", "shop/cart"]).await;
    let _west = west.publish(&bench, 1, 2, &["shop/cart", "shop/pay"]).await;

    assert_eq!(services(&bench, "").await, all(&["bank/pay", "shop/cart", "shop/pay"]));
    assert_eq!(services(&bench, "?namespace=bank").await, all(&["bank/pay"]));
    assert_eq!(services(&bench, "?name=pay").await, all(&["bank/pay", "shop/pay"]));
    assert_eq!(services(&bench, "?namespace=shop,bank&cluster=east").await, all(&["bank/pay", "shop/cart"]));
    assert_eq!(services(&bench, "?cluster=north").await, all(&[]));
    assert_eq!(services(&bench, "?search=P/C").await, all(&["shop/cart"]));
    assert_eq!(services(&bench, "?search=wes").await, all(&["shop/cart", "shop/pay"]));
    assert_eq!(services(&bench, "?degraded=true").await, all(&[]));

    let (first, next) = services(&bench, "?limit=2").await;
    assert_eq!(first, all(&["bank/pay", "shop/cart"]).0);
    let rest = format!("?limit=2&continue={}", next.unwrap());
    assert_eq!(services(&bench, &rest).await, all(&["shop/pay"]));

    assert_eq!(clusters(&bench, "?standing=live").await, all(&["east", "west"]));
    assert_eq!(clusters(&bench, "?standing=suspect,withdrawn").await, all(&[]));
    assert_eq!(clusters(&bench, "?limit=1").await, (vec!["east".to_owned()], Some("east".to_owned())));
    assert_eq!(clusters(&bench, "?limit=1&continue=east").await, all(&["west"]));
    for wrong in
        ["services?limit=0", "services?continue=x", "clusters?standing=ill", "clusters?name=a&name=b"]
    {
        assert_eq!(bench.get(1, &format!("/api/v1/{wrong}")).await.0, 400, "{wrong}");
    }
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unchanged_response_is_not_modified() {
    let bench = TestServers::new().await;
    let east = bench.member(1, "east").await;
    let _east = east.publish(&bench, 1, 1, &["shop/cart"]).await;
    let answer = bench.get_with(1, "/api/v1/services", &[]).await;
    let tag = answer.headers()["etag"].to_str().unwrap().to_owned();
    let again = bench.get_with(1, "/api/v1/services", &[("if-none-match", &tag)]).await;
    assert_eq!((again.status().as_u16(), again.headers()["etag"].to_str().unwrap()), (304, &*tag));
    let west = bench.member(1, "west").await;
    let _west = west.publish(&bench, 1, 2, &["shop/pay"]).await;
    let changed = bench.get_with(1, "/api/v1/services", &[("if-none-match", &tag)]).await;
    assert_eq!(changed.status().as_u16(), 200);
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_query_parameter_gets_a_warning() {
    let bench = TestServers::new().await;
    let answer = bench.get_with(1, "/api/v1/services?namespce=bank&limit=5", &[]).await;
    let warnings: Vec<_> = answer.headers().get_all("warning").iter().collect();
    let [warning] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(warning.to_str().unwrap().contains("the parameter namespce was ignored"), "{warning:?}");
    let answer = bench.get_with(1, "/api/v1/services?consistent=true", &[]).await;
    assert!(!answer.headers().contains_key("warning"));
    bench.stop().await;
}
