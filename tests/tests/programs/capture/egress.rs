//! Outside hosts are seen, suggested and restricted, through the kernel's redirect.

use anyhow::{Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_demo::harness::{LabCluster, LocalFederation, LocalLab, LocalPodSpec};
use sealane_tests::outside::{self, IPV6_ADDRESS, OutsideClient, policy};
use sealane_tests::{WAIT_TIMEOUT, namespace};
use std::net::{IpAddr, Ipv4Addr};

const NAMESERVER: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 53));
const REDIRECT: &str = "table inet egress {
    chain output {
      type nat hook output priority -100;
      meta mark 0x5ea1 return
      tcp dport { 80, 443, 3306 } redirect to :15002
    }
  }";

pub(super) async fn observe_and_enforce(
    lab: &LocalLab,
    federation: &LocalFederation,
    east: &mut LabCluster,
) -> Result<()> {
    let client = OutsideClient::new(NAMESERVER, &outside::start(NAMESERVER)?)?;
    let resolv_conf = tempfile::NamedTempFile::new()?;
    std::fs::write(&resolv_conf, format!("nameserver {NAMESERVER}\n"))?;
    let mut web = LocalPodSpec::client("web", "web", lab.address(8, 11), 15_008).meshed();
    web.options.extend([
        "--capture=[::]:15002".to_owned(),
        format!("--resolv-conf={}", resolv_conf.path().display()),
    ]);
    east.start_pod(web).await?;
    namespace::apply_nft_rules(REDIRECT)?;
    let prints = async |command: &[&str], text: &str| {
        until_true(&format!("{command:?} prints {text}"), WAIT_TIMEOUT, async || {
            let output = federation.sealane(command).await?;
            ensure!(output.contains(text), "{output}");
            Ok(true)
        })
        .await
    };
    client.https("other")?;
    client.database("db-1")?;
    prints(&["access", "suggest", "shop", "--cluster=east"], "other.outside.test").await?;
    prints(&["stat"], "other.outside.test").await?;

    east.apply("shop.listed.egress", &policy::manifest("{matchLabels: {sealane.dev/mesh: sidecar}}"))?;
    until_true("the policy is enforced", WAIT_TIMEOUT, async || Ok(client.https("other").is_err())).await?;
    policy::check(&client)?;
    ensure!(client.https_at(IPV6_ADDRESS.into(), "v6")?.server == IPV6_ADDRESS);
    ensure!(client.https_at(IPV6_ADDRESS.into(), "other").is_err(), "an unlisted host is reached over IPv6");
    prints(&["explain", "other.outside.test:443", "--from=east"], "has no rule for").await?;
    prints(&["check", "api.outside.test:443", "--from=east"], "accepted it").await?;
    prints(&["status"], "egress-refused").await.map(drop)
}
