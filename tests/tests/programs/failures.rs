//! Twenty-two ordinary failures, and whether each is reported with the failing part and its cause.
//!
//! All happen in one federation. Failures of one application, manifest, certificate or clock come first, concurrently. Those
//! that cut off a gateway, cluster or server follow one at a time.

mod fixture;
mod problem_checks;
mod root_causes;

use anyhow::{Context, Result, ensure};
use fixture::FailureFixture;
use rustix::process::Signal;
use sealane_core::identity::SpiffeId;
use sealane_core::name::ServiceAccount;
use sealane_demo::harness::wait;
use sealane_diagnostics::problem::Code;
use sealane_lab::faults::shim;
use sealane_runtime::key_file;
use sealane_tests::{WAIT_TIMEOUT, in_lab, skip};
use sealane_trust::clock;
use sealane_trust::issue::{CertificateAuthority, LeafParams, Validity};
use std::path::Path;
use std::time::Duration;

#[test]
fn status_names_the_part_and_the_cause_of_every_ordinary_failure() {
    in_lab(async |lab| {
        let Some(mut world) = FailureFixture::new(lab).await? else {
            skip("status_names_the_part_and_the_cause_of_every_ordinary_failure", shim::NO_COMPILER);
            return Ok(());
        };
        // Waits until there are no errors, and fails otherwise.
        world.federation.sealane(&["status", "--wait", "60s", "--fail-on", "error"]).await?;
        // Freeze the sidecar, so that it cannot renew its certificate.
        world.west.pod("old-1")?.sidecar.as_ref().context("no sidecar")?.signal(Signal::STOP)?;
        administrators_context_ends_soon(&world).await?;
        administrators_context_ended(&world).await?;
        world.wait_until_healthy().await?;
        let _callers = world.callers()?;
        single_parts(&mut world).await?;
        gateways(&mut world).await?;
        let old = "pod shop/old-1 in west";
        world.shown_everywhere(Code::ProxyCertificateExpired, old, "expired").await?;
        clusters(&mut world).await?;
        servers(&mut world).await
    });
}

/// Temporarily gives the admin context (the CLI's credentials) a certificate that expires in ten days.
async fn administrators_context_ends_soon(world: &FailureFixture) -> Result<()> {
    let federation = &world.federation;
    let read = |name: &str| std::fs::read(federation.servers[0].directory.join("pki").join(name));
    let issuer = CertificateAuthority::load(&read("issuer.pem")?, &read("issuer.key")?)?;
    let spiffe_id = SpiffeId::admin(issuer.trust_domain(), &ServiceAccount::parse("ada")?);
    let validity = Validity::starting(clock::now(), Duration::from_secs(10 * 24 * 3600));
    let key = key_file::read(&federation.context.join("identity.key"))?;
    let leaf = LeafParams { spiffe_id, cluster_id: None, validity, dns_sans: Vec::new() };
    let file = federation.context.join("identity.pem");
    let original = std::fs::read(&file)?;
    std::fs::write(&file, issuer.issue(key.public(), &leaf)?.chain_pem())?;
    world.shown_everywhere(Code::AdministratorExpiring, "administrator ada", "expires in").await?;
    Ok(std::fs::write(&file, original)?)
}

/// The CLI itself reports an expired admin certificate, because no server would accept that certificate.
async fn administrators_context_ended(world: &FailureFixture) -> Result<()> {
    let later = fixture::clock(&world.clock, "SEALANE_CLOCK_SHIFT", 91 * 24 * 3600);
    let context = world.federation.context.to_string_lossy().into_owned();
    let output = world.lab.launcher().with(&later).output(&["--context", &context, "status"]).await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success(), "an expired certificate was accepted");
    for part in [&context, " expired on ", "--renew-admin"] {
        ensure!(stderr.contains(part), "it does not say {part:?}: {stderr}");
    }
    Ok(())
}

async fn single_parts(world: &mut FailureFixture) -> Result<()> {
    world.wait_for_baseline().await?;
    world.break_applications()?;
    world.break_manifests()?;
    let late = world.lab.path().join("south.token").to_string_lossy().into_owned();
    world
        .federation
        .sealane(&["token", "create", "--cluster", "south", "--ttl", "1s", "--out", &late])
        .await?;
    let (full, ahead) = (
        world.server(FailureFixture::FULL_DISK_SERVER).await?,
        world.server(FailureFixture::SKEWED_CLOCK_SERVER).await?,
    );
    world.fill_the_disk().await?;
    world.federation.servers[FailureFixture::SKEWED_CLOCK_SERVER]
        .process
        .as_ref()
        .context("no server")?
        .signal(Signal::USR1)?;
    world.north.agent.as_ref().context("no agent")?.signal(Signal::USR1)?;

    let expected: [(Code, &str, &str); 14] = [
        (Code::ApplicationRefuses, "service shop/dead in west", ":8080"),
        (Code::ApplicationHangs, "service shop/hang in west", "does not answer"),
        (Code::SidecarUnreachable, "service shop/alone in west", "(pod shop/alone-1)"),
        (Code::ApplicationRefuses, "service shop/moved in west", ":8081"),
        (Code::ExportConflict, "service shop/twin", "differently"),
        (Code::ManifestInvalid, "cluster west", "bad"),
        (Code::NoEndpoints, "service shop/lost", "has no endpoint"),
        (Code::ExportRefused, "service shop/crat in west", "no Service of that name"),
        (Code::NamespaceMissing, "cluster east", "bank"),
        (Code::ImporterNotAllowed, "service shop/keys", "not to east"),
        (Code::JoinTokenExpired, "cluster south", "expired"),
        (Code::ServerDiskFull, full.as_str(), "disk"),
        (Code::ServerClockWrong, ahead.as_str(), "clock"),
        (Code::AgentClockWrong, "cluster north", "clock"),
    ];
    for (code, subject, cause) in expected {
        world.shown_everywhere(code, subject, cause).await?;
    }
    wait::until_ok("the failure is explained", WAIT_TIMEOUT, async || {
        let explained = world.federation.sealane(&["explain", "shop/alone", "--from", "east"]).await?;
        ensure!(
            explained.contains("ready, but traffic fails") && explained.contains("sidecar-unreachable"),
            "{explained}"
        );
        Ok(())
    })
    .await?;
    std::fs::remove_file(&world.full)?;
    world.wait_until_resolved(Code::ServerDiskFull, &full).await
}

async fn gateways(world: &mut FailureFixture) -> Result<()> {
    let (unreachable, west) = (Code::GatewayUnreachable, "cluster west");
    world.relay.block(true);
    world.shown_everywhere(unreachable, west, "east does not reach").await?;
    world.relay.block(false);
    world.wait_until_resolved(unreachable, west).await?;
    world.west.gateway.take().context("no gateway")?.kill();
    world.shown_everywhere(unreachable, west, "no gateway of west works").await?;
    world.west.start_gateway().await?;
    world.wait_until_resolved(unreachable, west).await
}

async fn clusters(world: &mut FailureFixture) -> Result<()> {
    let north = "cluster north";
    world.north.kill_agent();
    world.shown_everywhere(Code::AgentSilent, north, "no heartbeats from the agent").await?;
    world.north.kill_all();
    world.shown_everywhere(Code::ClusterGone, north, "is gone").await?;
    world.north.start_agent().await?;
    world.north.start_gateway().await?;
    world.wait_until_resolved(Code::ClusterGone, north).await?;
    world.wait_until_resolved(Code::AgentSilent, north).await?;
    // Two of the three clusters fail at once.
    world.north.kill_all();
    world.west.kill_all();
    world.shown_everywhere(Code::MostClustersSilent, "federation", "2 of 3 clusters").await
}

async fn servers(world: &mut FailureFixture) -> Result<()> {
    let frozen = world.server(FailureFixture::SKEWED_CLOCK_SERVER).await?;
    // Freeze one server. The other servers keep working, and the status command must not wait for the frozen one.
    world.federation.servers[FailureFixture::SKEWED_CLOCK_SERVER]
        .process
        .as_ref()
        .context("no server")?
        .signal(Signal::STOP)?;
    world.shown_everywhere(Code::ServerUnreachable, &frozen, "does not answer").await?;
    world.federation.kill(FailureFixture::FULL_DISK_SERVER);
    world.shown_everywhere(Code::NoMajority, "federation", "there is no leader").await
}

/// A path as a string, for an environment variable.
fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}
