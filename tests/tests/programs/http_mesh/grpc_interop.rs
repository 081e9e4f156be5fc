//! Runs gRPC's interop cases with the client and the server of grpc-go, through two sidecars and a gateway.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{LocalPod, inspect, wait};
use sealane_lab::fixtures::http_mesh::{self as fixture, APP_PORT};
use sealane_tests::third_party::applications::run_client;
use sealane_tests::third_party::debian::DebianProgram;
use sealane_tests::third_party::server;
use sealane_tests::tools::{self, GRPC_INTEROP_CLIENT, GRPC_INTEROP_SERVER, GoTool};
use sealane_tests::{WAIT_TIMEOUT, beside_others, in_lab, namespace, skip};

const TEST_NAME: &str = "grpc_go_interop_cases_pass_through_the_mesh";
static TOOLS: [&GoTool; 2] = [&GRPC_INTEROP_CLIENT, &GRPC_INTEROP_SERVER];

/// The number of calls of each soak case.
const SOAK_ITERATIONS: u64 = 10;

/// Each case, with the `grpc_status` of its calls and the number of them that the calling sidecar must count.
const CASES: [(&str, &str, u64); 16] = [
    ("empty_unary", "0", 1),
    ("large_unary", "0", 1),
    ("client_streaming", "0", 1),
    ("server_streaming", "0", 1),
    ("ping_pong", "0", 1),
    ("empty_stream", "0", 1),
    // The client ends these three calls itself, so they have no status. The first two may never reach the sidecar.
    ("timeout_on_sleeping_server", "", 0),
    ("cancel_after_begin", "", 0),
    ("cancel_after_first_response", "", 0),
    ("status_code_and_message", "2", 2),
    ("special_status_message", "2", 1),
    ("custom_metadata", "0", 2),
    ("unimplemented_method", "12", 1),
    ("unimplemented_service", "12", 1),
    ("rpc_soak", "0", SOAK_ITERATIONS),
    ("channel_soak", "0", SOAK_ITERATIONS),
];

/// Runs `inside_the_namespace` in its own network namespace, because the interop server listens on every address.
#[test]
fn grpc_go_interop_cases_pass_through_the_mesh() -> Result<()> {
    if let Some(reason) = tools::missing(&TOOLS) {
        skip(TEST_NAME, &reason);
        return Ok(());
    }
    tools::make(&TOOLS)?;
    beside_others(async || {
        namespace::run(TEST_NAME, "http_mesh::grpc_interop::inside_the_namespace", &[]);
        Ok(())
    });
    Ok(())
}

#[test]
#[ignore = "only inside the namespace that the test above makes"]
fn inside_the_namespace() {
    in_lab(async |lab| {
        let (client, server) = (GRPC_INTEROP_CLIENT.path()?.into(), GRPC_INTEROP_SERVER.path()?.into());
        let (_federation, mut east, mut west) = fixture::start_clusters(lab).await?;
        let pod = fixture::server_pod(lab, &west, "interop", 1).meshed();
        let (port, listen) = (format!("--port={APP_PORT}"), (pod.address, APP_PORT).into());
        let _server = server::start(lab, &server, "interop-server", &[&port], listen).await?;
        tokio::try_join!(fixture::start_caller(lab, &mut east, &["interop"]), west.start_pod(pod))?;
        west.add_endpoint("interop", "interop-1", APP_PORT)?;
        fixture::export(&west, "interop")?;

        let caller = east.pod("caller")?;
        let responds = async || run_case(&client, caller, "empty_unary").await.map(|()| true);
        wait::until_true("the interop server responds", WAIT_TIMEOUT, responds).await?;
        for (case, grpc_status, calls) in CASES {
            let labels = [("service", "shop/interop"), ("status", "200"), ("grpc_status", grpc_status)];
            let counted =
                async || inspect::metric(caller.admin, "sealane_proxy_requests_total", &labels).await;
            let before = counted().await?;
            run_case(&client, caller, case).await?;
            wait::until_true(
                &format!("the sidecar has counted the calls of {case}"),
                WAIT_TIMEOUT,
                async || {
                    let added = counted().await? - before;
                    ensure!(added >= calls, "it counted {added} of {calls} with the status {grpc_status}");
                    Ok(true)
                },
            )
            .await?;
        }
        Ok(())
    });
}

async fn run_case(client: &DebianProgram, caller: &LocalPod, case: &str) -> Result<()> {
    let sidecar = caller.calls("shop/interop:80")?;
    let options = [
        format!("--server_host={}", sidecar.ip()),
        format!("--server_port={}", sidecar.port()),
        format!("--test_case={case}"),
        format!("--soak_iterations={SOAK_ITERATIONS}"),
        // The default time limits of the soak cases are too short for a busy machine.
        format!("--soak_per_iteration_max_acceptable_latency_ms={}", WAIT_TIMEOUT.as_millis()),
        format!("--soak_overall_timeout_seconds={}", WAIT_TIMEOUT.as_secs()),
    ];
    run_client(client, &options.each_ref().map(String::as_str), None).await.context(case.to_owned()).map(drop)
}
