//! `sealane` connects to the address that glibc prefers for a name, whichever C library it is linked with.
//!
//! Each command has a mount namespace with its own `/etc`. The nameservers are in the test's network namespace.

mod nameserver;

use anyhow::{Result, ensure};
use nameserver::Zones;
use sealane_tests::{beside_others, binary, namespace, outside};
use std::ffi::OsStr;
use std::process::{Command, Output};
use std::{fs, thread};

const ONE: Option<&str> = Some("192.0.2.1");
const TWO: Option<&str> = Some("192.0.2.2");
const WILDCARD: Option<&str> = Some("192.0.2.99");
const TWO_NAMESERVERS: &str = "nameserver 127.0.0.1; nameserver 127.0.0.2";
const HOSTS: &str = "127.0.0.1 localhost\n192.0.2.2 first Listed.one # comment.one\n";

/// The settings, a name, and its preferred address. A setting is a line of `resolv.conf` or an environment variable.
const CASES: &[(&str, &str, Option<&str>)] = &[
    // The search order.
    ("search x one; options ndots:5", "sealane-agent.sealane-system.svc", ONE),
    ("search x one; options ndots:2", "sealane-agent.sealane-system.svc", ONE),
    ("search x one; options ndots:0", "db", ONE),
    ("search one", "db.two", TWO),
    ("search one; options ndots:2", "db.two", ONE),
    ("search one; options ndots:5", "db.two.", TWO),
    ("search one", "db.", None),
    ("search . one", "two", TWO),
    ("search one; domain two", "db", TWO),
    ("domain x one", "db", None),
    ("search x; options no-tld-query", "one", None),
    ("search one; LOCALDOMAIN=x two", "db", TWO),
    ("search one; RES_OPTIONS=ndots:2", "db.two", ONE),
    // Without the file, the nameserver is 127.0.0.1, and the search domain is that of the machine's name.
    ("", "db", TWO),
    // Search domains that fail.
    ("search servfail nodata one", "db", ONE),
    ("search servfail nodata; options ndots:5", "hub.two", TWO),
    ("search refused one; options ndots:5", "hub.two", TWO),
    ("search silent one; options ndots:5 timeout:2 attempts:1", "hub.two", TWO),
    ("search one", "db.refused", ONE),
    ("search empty-alias one", "db", None),
    // The order of nameservers.
    (TWO_NAMESERVERS, "db.slow", ONE),
    (TWO_NAMESERVERS, "db.x.", None),
    (TWO_NAMESERVERS, "db.nodata.", None),
    (TWO_NAMESERVERS, "db.servfail", WILDCARD),
    (TWO_NAMESERVERS, "db.refused", WILDCARD),
    (TWO_NAMESERVERS, "db.referral", WILDCARD),
    ("nameserver 127.0.0.1; nameserver 127.0.0.2; options timeout:2", "db.silent", WILDCARD),
    ("nameserver 127.0.0.7; nameserver 127.0.0.1", "db.one", ONE),
    (
        "nameserver 127.0.0.7; nameserver 127.0.0.8; nameserver 127.0.0.9; nameserver 127.0.0.1",
        "db.one",
        None,
    ),
    ("nameserver fe80::53%lo", "db.one", WILDCARD),
    // Transports and responses.
    ("", "db.truncated", ONE),
    ("options use-vc", "db.tcp", ONE),
    ("options edns0", "db.edns", ONE),
    ("", "db.alias", ONE),
    ("", "my_db.one", ONE),
    ("", "db.-a.one", ONE),
    ("", "db.aaaa-denied", ONE),
    ("", "db.aaaa-fails", ONE),
    ("options timeout:1", "db.aaaa-dropped", ONE),
    // The order of addresses.
    ("", "db.dual", Some("2001:db8::1")),
    ("options no-aaaa", "db.dual", ONE),
    ("", "db.no-route-v6", ONE),
    ("", "db.no-route-v6-slow-v4", ONE),
    ("", "db.no-route-v4", ONE),
    // The hosts file, and addresses.
    ("", "listed.one", TWO),
    ("", "comment.one", ONE),
    ("", "localhost", Some("127.0.0.1")),
    ("", "127.1", Some("127.0.0.1")),
];

#[test]
fn names_resolve_as_with_glibc() {
    let addresses = [
        "address add 192.0.2.254/24 dev lo",
        "address add 2001:db8::1 dev lo nodad",
        "address add fe80::53/64 dev lo nodad",
    ];
    beside_others(async || {
        namespace::run("names_resolve_as_with_glibc", "resolver::inside_the_namespace", &addresses);
        Ok(())
    });
}

#[test]
#[ignore = "only inside the namespace that the test above makes"]
fn inside_the_namespace() -> Result<()> {
    // Its HTTP server replies with the address that the client connected to.
    let certificate = outside::start([192, 0, 2, 53].into())?;
    nameserver::start("127.0.0.1:53", Zones::ByLastLabel)?;
    nameserver::start("127.0.0.2:53", Zones::Wildcard)?;
    nameserver::start("[fe80::53%1]:53", Zones::Wildcard)?;
    let long_search =
        format!("search {}one", (0..31).map(|at| format!("domain-{at}.corp.test ")).collect::<String>());
    let cases = [CASES, &[(long_search.as_str(), "db", ONE)]].concat();
    // While all other cases start their processes, the nameserver can need longer than a short timeout.
    let (short_timeouts, others): (Vec<_>, Vec<_>) =
        cases.into_iter().partition(|(settings, ..)| settings.contains("timeout:"));
    for cases in [others, short_timeouts] {
        let failures: Vec<_> = thread::scope(|scope| {
            let running: Vec<_> = cases.iter().map(|case| scope.spawn(|| compare(*case))).collect();
            running.into_iter().filter_map(|case| Some(case.join().unwrap().err()?.to_string())).collect()
        });
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
    }
    check_other_clients(&certificate.pem())
}

fn compare((settings, name, expected): (&str, &str, Option<&str>)) -> Result<()> {
    let glibc = run(settings, "getent", &format!("ahosts {name}"))?;
    let sealane = run(settings, binary::path()?, &format!("call {name}:80 --path=/"))?;
    for (program, output) in [("glibc", &glibc), ("sealane", &sealane)] {
        let found = str::from_utf8(&output.stdout)?.split_whitespace().next();
        ensure!(
            found == expected,
            "{name} with `{settings}`: expected {expected:?} of {program}: {output:?}"
        );
    }
    ensure!(
        expected.is_some() || str::from_utf8(&sealane.stderr)?.contains("has no address"),
        "{name}: {sealane:?}"
    );
    Ok(())
}

/// No C library can use a nameserver with a port, so these commands reach their server only with Sealane's resolver.
fn check_other_clients(root_pem: &str) -> Result<()> {
    // The bucket's client needs a root certificate even for plain HTTP.
    let roots = tempfile::NamedTempFile::new()?;
    fs::write(&roots, root_pem)?;
    nameserver::start("127.0.0.1:5300", Zones::Wildcard)?;
    // It fails or is silent, and the connect timeout must not include the wait for it.
    nameserver::start("127.0.0.1:5301", Zones::ByLastLabel)?;
    let settings = format!(
        "nameserver 127.0.0.1:5301; nameserver 127.0.0.1:5300; search x; AWS_ENDPOINT_URL=http://store.servfail; AWS_ALLOW_HTTP=true; \
         AWS_ACCESS_KEY_ID=test; AWS_SECRET_ACCESS_KEY=test; SSL_CERT_FILE={}",
        roots.path().display()
    );
    let server =
        "--address=s1.test:7443 --status-address=s1.test:7444 --dir=s1 --root-key=root.key --admin-out=admin";
    for (command, expected) in [
        ("check --pre --reach=hub.silent:443".to_owned(), "hub.silent:443 is reachable"),
        (format!("restore s3://backups/sealane {server}"), "invalid list response"),
    ] {
        let output = run(&settings, binary::path()?, &command)?;
        ensure!(format!("{output:?}").contains(expected), "{command}: {output:?}");
    }
    Ok(())
}

/// Runs a program on the machine `pod.two`.
fn run(settings: &str, program: impl AsRef<OsStr>, arguments: &str) -> Result<Output> {
    let etc = tempfile::tempdir()?;
    let (variables, lines): (Vec<_>, Vec<_>) = settings.split("; ").partition(|it| it.contains('='));
    fs::write(etc.path().join("hosts"), HOSTS)?;
    fs::write(etc.path().join("nsswitch.conf"), "hosts: files dns\n")?;
    if !settings.is_empty() {
        fs::write(etc.path().join("resolv.conf"), lines.join("\n") + "\n")?;
    }
    Ok(Command::new("unshare")
        .args(["--mount", "--uts", "sh", "-ec", r#"hostname pod.two; mount --bind . /etc; exec "$0" "$@""#])
        .arg(program)
        .args(arguments.split(' '))
        .current_dir(&etc)
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
        .envs(variables.iter().filter_map(|variable| variable.split_once('=')))
        .output()?)
}
