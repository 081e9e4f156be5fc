//! Error messages name the address or file and the cause, without library jargon.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{Federation, Lab};
use sealane_tests::in_lab;
use std::path::Path;

/// Library and OS phrases that must not reach users.
const OF_LIBRARIES: [&str; 8] = [
    "os error",
    "client error",
    "transport error",
    "canceled",
    "InvalidContentType",
    "fatal alert",
    "compression flag",
    "verification time",
];

/// Checks that a command fails with these texts and without library jargon.
async fn told(lab: &Lab, arguments: &[&str], expected: &[&str]) -> Result<()> {
    let output = lab.launcher().output(arguments).await?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success(), "{arguments:?} did not fail");
    for part in expected {
        ensure!(said.contains(part), "{arguments:?} does not say {part:?}:\n{said}");
    }
    let foreign = OF_LIBRARIES.iter().find(|words| said.contains(**words));
    ensure!(foreign.is_none(), "{arguments:?} speaks of {foreign:?}:\n{said}");
    Ok(())
}

/// A copy of the admin context with some text replaced.
fn changed(lab: &Lab, federation: &Federation, name: &str, changes: &[(String, String)]) -> Result<String> {
    let copy = lab.directory(name)?;
    for entry in std::fs::read_dir(&federation.context)? {
        let from = entry?.path();
        std::fs::copy(&from, copy.join(from.file_name().context("no name")?))?;
    }
    let file = copy.join("context.json");
    let text = std::fs::read_to_string(&file)?;
    std::fs::write(&file, changes.iter().fold(text, |text, (from, to)| text.replace(from, to)))?;
    Ok(path(&copy))
}

fn path(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

#[test]
fn whoever_is_told_of_a_failure_reads_where_and_why() {
    in_lab(async |lab| {
        let mut federation = Federation::found(lab, &[]).await?;
        let (grpc, status) =
            (federation.servers[0].grpc.to_string(), federation.servers[0].status.to_string());
        let directory = path(&federation.servers[0].directory);
        let taken = "another process listens there";
        let again = ["federation", "run", "--dir", &directory, "--listen", &grpc];
        told(lab, &again, &["--listen: cannot listen on", &grpc, taken]).await?;
        let again = ["federation", "run", "--dir", &directory, "--listen", ":7443"];
        told(lab, &again, &["write an IP address and a port"]).await?;

        // Swap the ports of the status API and gRPC.
        let between = || "BETWEEN".to_owned();
        let swap = [(status.clone(), between()), (grpc.clone(), status.clone()), (between(), grpc.clone())];
        let swapped = changed(lab, &federation, "swapped", &swap)?;
        let token = ["token", "create", "--cluster", "west"];
        told(lab, &["--context", &swapped, "status"], &[&grpc, "check the address and the port"]).await?;
        let asked = [&["--context", &swapped][..], &token].concat();
        told(lab, &asked, &[&status, "check the address and the port"]).await?;

        federation.kill_all();
        let context = path(&federation.context);
        let why = "connection refused, because nothing listens there";
        told(lab, &["--context", &context, "status"], &[&status, why]).await?;
        told(lab, &[&["--context", &context][..], &token].concat(), &[&grpc, why]).await
    });
}
