//! An API server that is reachable only through an HTTP proxy.

use crate::agent_fixture::{AgentFixture, endpoints};
use anyhow::ensure;
use sealane_lab::forward_proxy::TestForwardProxy;
use sealane_runtime::file::{self, FileAccess};
use sealane_tests::control_plane::with_plane;
use serde_json::{Value, json};

/// The kubeconfig names the proxy, as for kubectl. All API requests of the agent use it, and nothing else does.
#[test]
fn an_api_server_is_reached_through_the_proxy_of_its_kubeconfig() {
    with_plane("an_api_server_is_reached_through_the_proxy_of_its_kubeconfig", async |lab| {
        let mut east = AgentFixture::with_crds(lab).await?;
        east.export("v1beta1").await?;
        let tunnels = TestForwardProxy::start(lab.socket(13, 1, 3128)).await?;
        let mut config: Value = serde_json::from_slice(&std::fs::read(east.plane.kubeconfig())?)?;
        config["clusters"][0]["cluster"]["proxy-url"] = json!(format!("http://{}", tunnels.address()));
        let path = lab.path().join("proxied.kubeconfig");
        file::write(&path, config.to_string().as_bytes(), FileAccess::Private)?;
        east.start("a", Some(&path))?;
        east.until("the export is read", "a", |s| endpoints(s) == Some(2)).await?;
        east.slices(&[("cart-3", "10.0.0.3")]).await?;
        east.until("a new slice is read", "a", |s| endpoints(s) == Some(3)).await?;
        let server = east.plane.address().to_string();
        ensure!(tunnels.targets().keys().eq([&server]), "{:?}", tunnels.targets());
        Ok(())
    });
}
