//! Tests of `sealane admin` and `sealane reader`.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{LocalFederation, LocalLab, wait};
use sealane_tests::previous_release::{self, ReleaseChoice};
use sealane_tests::{WAIT_TIMEOUT, in_lab, skip};
use serde_json::{Value, json};

/// Runs `sealane`, with `LAB` for the lab's directory, and checks its exit code and a part of its output. Returns its standard
/// output.
async fn expect(lab: &LocalLab, line: &str, code: i32, part: &str) -> Result<String> {
    let line = line.replace("LAB", &lab.path().to_string_lossy());
    let output = lab.launcher().output(&Vec::from_iter(line.split(' '))).await?;
    let (stdout, stderr) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
    let has_part = stdout.contains(part) || stderr.contains(part);
    ensure!(output.status.code() == Some(code) && has_part, "{line}: {}\n{stdout}{stderr}", output.status);
    Ok(stdout)
}

/// The name, state and last editor of each listed user.
async fn list(lab: &LocalLab, credentials: &str, role: &str) -> Result<Value> {
    let text = expect(lab, &format!("{credentials} {role} list --consistent -o json"), 0, "users").await?;
    let listed: Value = serde_json::from_str(&text)?;
    let users = listed["users"].as_array().context("no users")?;
    Ok(users.iter().map(|user| json!([user["name"], user["state"], user["changed_by"]])).collect())
}

fn credentials(federation: &LocalFederation) -> String {
    format!("--credentials={}", federation.context.display())
}

fn recover(federation: &LocalFederation, server: usize, name: &str) -> String {
    format!("admin recover {name} --dir={} --out=LAB/{name}", federation.servers[server].directory.display())
}

#[test]
fn administrators_are_added_listed_revoked_and_recovered() {
    in_lab(async |lab| {
        let mut federation = LocalFederation::of(lab, 3).await?;
        let (root, ada) = (&credentials(&federation), "--credentials=LAB/ada");
        expect(lab, &format!("{root} admin revoke root"), 4, "the last administrator is never removed")
            .await?;
        expect(lab, &format!("{root} admin create ada --out=LAB/ada"), 0, "grants administrator access")
            .await?;
        expect(lab, &format!("{root} admin create kubernetes --out=LAB/k"), 4, "is reserved").await?;
        expect(lab, &format!("{ada} reader create ann --out=LAB/ann -o json"), 0, "\"listed\": true").await?;
        assert_eq!(
            list(lab, ada, "admin").await?,
            json!([["ada", "active", "root"], ["root", "active", null]])
        );
        expect(lab, &format!("{ada} reader revoke anne"), 3, "there is no record of reader anne").await?;
        expect(lab, &format!("{ada} reader revoke ann"), 0, "revoked reader ann").await?;
        expect(lab, &format!("{ada} admin revoke root -o json"), 0, "\"revoked\": \"root\"").await?;
        assert_eq!(list(lab, ada, "reader").await?, json!([["ann", "revoked", "ada"]]));

        // The revocations survive a restart. From here on, the harness acts as ada.
        federation.context = lab.path().join("ada");
        federation.kill_all();
        federation.start_all().await?;
        federation.leader().await?;
        expect(
            lab,
            &format!("{root} token create --cluster=east"),
            4,
            "administrator root was revoked by ada",
        )
        .await?;
        expect(lab, "--credentials=LAB/ann clusters", 4, "reader ann was revoked by ada").await?;
        expect(lab, "--credentials=LAB/ann status --watch", 4, "reader ann was revoked by ada").await?;

        let from_second = recover(&federation, 1, "zoe");
        expect(lab, &from_second, 1, "give a copy with --root-key").await?;
        expect(lab, &format!("{from_second} --root-key=LAB/ada/identity.key"), 1, "is not the root key")
            .await?;
        let key = federation.servers[0].directory.join("pki/root.key");
        expect(lab, &format!("{from_second} --root-key={} -o json", key.display()), 0, "\"listed\": true")
            .await?;
        let zoe = "--credentials=LAB/zoe";
        expect(lab, &format!("{zoe} admin revoke ada"), 0, "revoked administrator ada").await?;
        let admins =
            json!([["ada", "revoked", "zoe"], ["root", "revoked", "ada"], ["zoe", "active", "root-key"]]);
        assert_eq!(list(lab, zoe, "admin").await?, admins);
        wait::until_true("the history names who acted", WAIT_TIMEOUT, async || {
            let history = expect(lab, &format!("{zoe} history"), 0, "").await?;
            let history = Vec::from_iter(history.split_whitespace()).join(" ");
            Ok(history.contains("root-key a certificate was issued to administrator zoe")
                && history.contains("zoe the certificates of administrator ada were revoked"))
        })
        .await
        .map(drop)
    });
}

#[test]
fn released_certificates_keep_working_and_are_revoked_after_the_version_is_raised() {
    if let Some(reason) = previous_release::missing(ReleaseChoice::Latest) {
        return skip(
            "released_certificates_keep_working_and_are_revoked_after_the_version_is_raised",
            &reason,
        );
    }
    in_lab(async |lab| {
        let release = tokio::task::spawn_blocking(|| previous_release::find(ReleaseChoice::Latest)).await??;
        let released = &lab.with_binary(&release.binary);
        let mut federation = LocalFederation::create(released, &[]).await?;
        let (root, zoe) = (&credentials(&federation), "--credentials=LAB/zoe");
        let old_root = root.replace("--credentials", "--context");
        expect(released, &format!("{old_root} reader create ann --out=LAB/ann"), 0, "wrote ").await?;
        expect(lab, &format!("{root} admin list"), 4, "the server is too old").await?;

        federation.servers[0].process.take().context("no server runs")?.terminate().await?;
        federation = LocalFederation::stopped(lab, 1);
        federation.start(0).await?;
        federation.leader().await?;
        for line in ["admin create ada --out=LAB/ada", "reader revoke ann"] {
            expect(lab, &format!("{root} {line}"), 4, "run `sealane server raise-version`").await?;
        }
        expect(lab, &format!("{root} reader create bea --out=LAB/bea"), 0, "did not record").await?;
        expect(lab, &recover(&federation, 0, "zoe"), 0, "did not record").await?;
        expect(lab, &format!("{zoe} server raise-version"), 0, "command version").await?;

        expect(lab, "--credentials=LAB/ann clusters", 0, "").await?;
        expect(lab, &format!("{root} reader revoke ann"), 3, "add --unlisted").await?;
        expect(released, &format!("{old_root} reader create cy --out=LAB/cy"), 0, "wrote ").await?;
        expect(released, "--context=LAB/cy clusters", 0, "").await?;
        expect(lab, &format!("{zoe} reader revoke ann --unlisted"), 0, "revoked reader ann").await?;
        expect(lab, &format!("{zoe} admin revoke root"), 0, "revoked administrator root").await?;
        expect(released, "--context=LAB/ann clusters", 4, "reader ann was revoked by zoe").await?;
        expect(released, &format!("{old_root} clusters"), 4, "administrator root was revoked by zoe")
            .await
            .map(drop)
    });
}
