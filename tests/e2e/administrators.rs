//! Tests of `sealane admin`, `sealane operator` and `sealane reader`.

use anyhow::{Context, Result};
use sealane_demo::harness::{LocalFederation, LocalLab, wait};
use sealane_lab::fixtures::users::{credentials, expect, recover};
use sealane_lab::{WAIT_TIMEOUT, in_lab};
use serde_json::{Value, json};

/// The name, state and last editor of each listed user.
async fn list(lab: &LocalLab, credentials: &str, role: &str) -> Result<Value> {
    let text = expect(lab, &format!("{credentials} {role} list --consistent -o json"), 0, "users").await?;
    let listed: Value = serde_json::from_str(&text)?;
    let users = listed["users"].as_array().context("no users")?;
    Ok(users.iter().map(|user| json!([user["name"], user["state"], user["changed_by"]])).collect())
}

/// Creates an operator, who can read but gets nothing of an administrator, and revokes her.
async fn check_operator(lab: &LocalLab, ada: &str) -> Result<()> {
    expect(lab, &format!("{ada} operator create olga --out=LAB/olga"), 0, "grants operator access").await?;
    assert_eq!(list(lab, ada, "operator").await?, json!([["olga", "active", "ada"]]));
    expect(lab, "--credentials=LAB/olga clusters", 0, "").await?;
    for line in ["admin create olga --out=LAB/o", "token create --cluster=east"] {
        expect(lab, &format!("--credentials=LAB/olga {line}"), 4, "and you are operator olga").await?;
    }
    expect(lab, &format!("{ada} admin revoke ada"), 4, "the last administrator is never removed").await?;
    expect(lab, &format!("{ada} operator revoke olga -o json"), 0, "\"revoked\": \"olga\"").await.map(drop)
}

/// Kills all servers once a follower refuses olga, whose revocation is the last write, and starts only that follower.
async fn check_follower_restarts_alone(lab: &LocalLab, federation: &mut LocalFederation) -> Result<()> {
    let follower = (federation.leader().await? + 1) % federation.servers.len();
    let admin = std::mem::replace(&mut federation.context, lab.path().join("olga"));
    let olga = federation.client_of(follower)?;
    federation.context = admin;
    wait::until_true("the follower refuses olga", WAIT_TIMEOUT, async || {
        Ok(olga.servers().await.is_err_and(|error| format!("{error:#}").contains("olga was revoked")))
    })
    .await?;
    federation.kill_all();
    federation.start(follower).await?;
    expect(lab, "--credentials=LAB/olga clusters", 4, "operator olga was revoked by ada").await.map(drop)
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
        check_operator(lab, ada).await?;

        // The revocations survive a restart. From here on, the harness acts as ada.
        federation.context = lab.path().join("ada");
        check_follower_restarts_alone(lab, &mut federation).await?;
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
        expect(lab, "--credentials=LAB/olga clusters", 4, "operator olga was revoked by ada").await?;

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
                && history.contains("ada a certificate was issued to operator olga")
                && history.contains("zoe the certificates of administrator ada were revoked"))
        })
        .await
        .map(drop)
    });
}
