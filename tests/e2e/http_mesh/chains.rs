//! `front` calls `orders`, which calls `stock` in another cluster. When `stock` fails, only it is blamed.

use anyhow::{Context, ensure};
use sealane_demo::harness::{http, wait};
use sealane_lab::fixtures::chain::start_service;
use sealane_lab::fixtures::http_mesh as fixture;
use sealane_lab::{WAIT_TIMEOUT, in_lab};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[test]
fn status_names_the_last_service_of_a_failing_chain() {
    in_lab(async |lab| {
        let (federation, mut east, mut west) = fixture::start_clusters(lab).await?;
        let is_broken = Arc::new(AtomicBool::new(false));
        let _stock = start_service(lab, &mut west, "stock", None, is_broken.clone()).await?;
        let _orders = start_service(lab, &mut east, "orders", Some("stock"), Arc::default()).await?;
        let _front = start_service(lab, &mut east, "front", Some("orders"), Arc::default()).await?;
        fixture::start_caller(lab, &mut east, &["front"]).await?;
        let front = fixture::wait_until_callable(east.pod("caller")?, "front").await?;
        is_broken.store(true, Ordering::Relaxed);
        wait::until_true("only stock has a high error rate", WAIT_TIMEOUT, async || {
            for _ in 0..5 {
                http::get(front, "/").await?;
            }
            let mut problems = federation.client()?.problems().await?.context("no problems")?.problems;
            problems.retain(|problem| problem.code == "high-error-rate");
            ensure!(
                matches!(&problems[..], [one] if one.message.starts_with("shop/stock in west fails")
                    && one.message.ends_with("shop/orders and shop/front call it, and fail too")
                    && one.affected_services == ["shop/front", "shop/orders"]),
                "{problems:?}"
            );
            let causes = federation.client()?.explain("shop/front", "east").await?.causes;
            ensure!(causes.iter().any(|cause| cause.message.starts_with("shop/stock")), "{causes:?}");
            Ok(true)
        })
        .await
        .map(drop)
    });
}
