//! Tests access rules with paths at a sidecar of the second release, which does not know them.

use anyhow::ensure;
use sealane_demo::harness::{LocalPodSpec, wait};
use sealane_lab::fixtures::http_mesh as fixture;
use sealane_tests::previous_release::{self, ReleaseChoice};
use sealane_tests::{WAIT_TIMEOUT, in_lab, skip};

#[test]
fn released_sidecar_refuses_a_service_with_path_rules() {
    if let Some(reason) = previous_release::missing(ReleaseChoice::Second) {
        return skip("released_sidecar_refuses_a_service_with_path_rules", &reason);
    }
    in_lab(async |lab| {
        let release = tokio::task::spawn_blocking(|| previous_release::find(ReleaseChoice::Second)).await??;
        let (federation, mut east, mut west) = fixture::start_clusters(lab).await?;
        fixture::start_caller(lab, &mut east, &["cart"]).await?;
        let pod = LocalPodSpec { binary: Some(release.binary), ..fixture::server_pod(lab, &west, "cart", 1) };
        let _server = fixture::start_echo_pod(&mut west, "cart", pod).await?;
        fixture::export(&west, "cart")?;
        let address = fixture::wait_until_callable(east.pod("caller")?, "cart").await?;
        fixture::allow_paths(&west, "/public/*")?;
        fixture::wait_for_status(address, "/public/a", 403).await?;
        wait::until_true("explain names the sidecar", WAIT_TIMEOUT, async || {
            let text = federation.sealane(&["explain", "shop/cart", "--from", "east"]).await?;
            ensure!(text.contains("the proxies of shop/cart-1 are too old"), "{text}");
            Ok(true)
        })
        .await?;
        Ok(())
    });
}
