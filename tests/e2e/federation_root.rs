//! Replacement of the federation's root: planned, after a theft, and before a restore.

use crate::backup::restore;
use anyhow::{Context, ensure};
use sealane_demo::harness::wait;
use sealane_lab::fixtures::federation_root::{
    create_token, export_arrives, fails_with, next_root, pair, planned_rotation, rejoin, revocation,
    roll_out, roots_of, text, wait_for_roots,
};
use sealane_lab::{WAIT_TIMEOUT, in_lab};

#[test]
fn a_planned_rotation_fails_no_call_and_keeps_an_agent_that_was_away() {
    in_lab(async |lab| planned_rotation(lab, lab).await);
}

#[test]
fn a_revoked_root_has_no_authority_over_servers_and_rejoined_agents() {
    in_lab(async |lab| {
        let (mut pair, old_server, old_token) = revocation(lab, lab).await?;
        // Only a server of the revoked root runs, until west's certificate has expired and it considers its old token.
        pair.federation.kill_all();
        let trusted = roots_of(&pair.west)?;
        lab.launcher()
            .run(&["federation", "recover", "--force-new-cluster", "--dir", &text(&old_server)])
            .await?;
        pair.federation.servers[0].directory = old_server;
        pair.federation.start(0).await?;
        pair.west.restart_agent_with(&["--join-token-file", &text(&old_token)]).await?;
        wait::until_true("west refuses the server and the token", WAIT_TIMEOUT, async || {
            let log = pair.west.agent.as_ref().context("no agent")?.log_text();
            ensure!(log.contains("which this agent does not trust"), "{log}");
            Ok(true)
        })
        .await?;
        ensure!(roots_of(&pair.west)? == trusted);
        Ok(())
    });
}

#[test]
fn backups_of_former_roots_are_restored_under_the_current_one() {
    in_lab(async |lab| {
        let mut pair = pair(lab, lab, 1).await?;
        let old = roots_of(&pair.west)?[0];
        let [first, second] = ["first.backup", "second.backup"].map(|name| lab.path().join(name));
        pair.federation.sealane(&["backup", &text(&first)]).await?;
        let rotated = next_root(lab, &pair.federation, &["rotate"]).await?;
        roll_out(lab, &mut pair.federation, &rotated, 0..1).await?;
        pair.federation.sealane(&["backup", &text(&second)]).await?;
        wait_for_roots(&pair, &[rotated.current, old]).await?;
        let retired = next_root(lab, &pair.federation, &["retire", "--force"]).await?;
        let revoked = next_root(lab, &pair.federation, &["rotate", "--now"]).await?;

        pair.federation.kill_all();
        let server = &pair.federation.servers[0];
        std::fs::remove_dir_all(&server.directory)?;
        fails_with(restore(lab, server, &first, &revoked.path).await, "--accept-revoked-root")?;
        restore(lab, server, &first, &retired.path).await?;
        pair.federation.start(0).await?;
        wait_for_roots(&pair, &[rotated.current]).await?;
        export_arrives(&pair, "after-retirement").await?;

        pair.federation.kill_all();
        let server = &pair.federation.servers[0];
        std::fs::remove_dir_all(&server.directory)?;
        let line = [
            "restore".to_owned(),
            text(&second),
            "--accept-revoked-root".to_owned(),
            format!("--root-key={}", text(&revoked.path)),
            format!("--dir={}", text(&server.directory)),
            format!("--address={}", server.grpc),
            format!("--status-address={}", server.status),
            format!("--admin-out={}", text(&pair.federation.context)),
        ];
        lab.launcher().run(&line).await?;
        pair.federation.start(0).await?;
        pair.federation.leader().await?;
        for site in [&mut pair.west, &mut pair.east] {
            let token =
                create_token(lab, &pair.federation, site.name(), &format!("{}.token", site.name())).await?;
            site.kill_agent();
            rejoin(lab, site, &token).await?;
            site.start_agent().await?;
        }
        wait_for_roots(&pair, &[revoked.current]).await?;
        export_arrives(&pair, "after-revocation").await
    });
}
