//! Runs the unmodified mesh tests of Gateway API's conformance suite.

use super::start_clusters;
use super::suite::{SuiteRun, load_image};
use anyhow::{Result, ensure};
use sealane_tests::clusters::layout::Topology;
use sealane_tests::clusters::{Environment, in_clusters};
use sealane_tests::oci::OciImage;
use sealane_tests::oci::layer::LayerTree;
use sealane_tests::tools::{self, ECHO_CLIENT, ECHO_SERVER, GATEWAY_API_SUITE, GoTool};
use std::time::Duration;

/// The image name in the suite's manifests.
const ECHO_IMAGE: &str = "registry.k8s.io/gateway-api/conformance/echo-advanced:v0.1.0";
const SUITE_TIMEOUT: Duration = Duration::from_secs(1200);
const MESH_TESTS: usize = 23;
/// The extended features of the profile MESH-HTTP.
const EXTENDED_FEATURES: [&str; 9] = [
    "MeshClusterIPMatching",
    "MeshConsumerRoute",
    "MeshHTTPRouteBackendRequestHeaderModification",
    "MeshHTTPRouteNamedRouteRule",
    "MeshHTTPRouteQueryParamMatching",
    "MeshHTTPRouteRedirectPath",
    "MeshHTTPRouteRedirectPort",
    "MeshHTTPRouteRewritePath",
    "MeshHTTPRouteSchemeRedirect",
];
/// The core features, and those of the mesh tests that belong to no profile.
const OTHER_FEATURES: &str = "Mesh,HTTPRoute,GRPCRoute,HTTPRouteResponseHeaderModification,HTTPRouteParentRefPort,\
                              HTTPRoute303RedirectStatusCode,HTTPRoute307RedirectStatusCode,HTTPRoute308RedirectStatusCode";
static PROGRAMS: [&GoTool; 3] = [&GATEWAY_API_SUITE, &ECHO_SERVER, &ECHO_CLIENT];

#[test]
fn gateway_api_mesh_suite_passes() {
    run_suite("gateway_api_mesh_suite_passes", "sidecar");
}

#[test]
fn gateway_api_mesh_suite_passes_in_node_mode() {
    run_suite("gateway_api_mesh_suite_passes_in_node_mode", "node");
}

fn run_suite(test: &str, mode: &str) {
    in_clusters(test, async |env_dir| {
        tools::ready(&PROGRAMS).await?;
        let environment = start_clusters(env_dir, 1, Topology::Flat).await?;
        load_echo_image(&environment).await?;
        environment.wait_for_webhook("east", "default", mode).await?;

        let labels = format!("-namespace-labels=sealane.dev/mesh={mode}");
        let features = format!("-supported-features={OTHER_FEATURES},{}", EXTENDED_FEATURES.join(","));
        let options = ["-conformance-profiles=MESH-HTTP,MESH-GRPC", &labels, &features];
        let result = SuiteRun::of(&environment, &options, SUITE_TIMEOUT).await?;
        let passed = result.log.matches("\n    --- PASS: TestConformance/Mesh").count();
        ensure!(passed == MESH_TESTS, "{passed} tests passed:\n{}", result.log);
        let extended = &result.profile("MESH-HTTP")?["extended"];
        ensure!(extended["result"] == "success" && extended["unsupportedFeatures"].is_null(), "{extended}");
        Ok(())
    });
}

/// Builds the suite's image from the programs that the published one has.
async fn load_echo_image(environment: &Environment) -> Result<()> {
    let pair = rcgen::generate_simple_self_signed(["echo".to_owned()])?;
    let files = LayerTree::new()
        .copy("bin/server", 0o755, &ECHO_SERVER.path()?)?
        .copy("bin/client", 0o755, &ECHO_CLIENT.path()?)?
        .file("cert.crt", 0o644, pair.cert.pem())
        .file("cert.key", 0o644, pair.signing_key.serialize_pem());
    let image = OciImage {
        names: vec![ECHO_IMAGE.to_owned()],
        entrypoint: vec!["/bin/server".to_owned()],
        user: "1338:1338".to_owned(),
        environment: [("PATH".to_owned(), "/bin".to_owned())].into(),
        layers: vec![files.into()],
        ..OciImage::default()
    };
    load_image(environment, image).await
}
