//! Mutation tests of the module checks: a mistake is written into a copy, and the responsible check must fail.

use super::{JOINING, each, judge, ready};
use anyhow::{Context, Result, bail, ensure};
use sealane_tests::terraform::bench::{Bench, Trial};
use sealane_tests::terraform::rules::{Reach, broken};

/// The example whose state is checked.
const EXAMPLE: &str = "examples/two-clusters";

/// The check that detects a mutation.
enum Check {
    /// Runs `validate` and `test` on this module.
    Module(&'static str),
    /// Checks the security rules on the state of the [example](EXAMPLE).
    State,
}

/// A plausible mistake in a module.
struct Mistake {
    file: &'static str,
    /// The original text and its replacement.
    change: (&'static str, &'static str),
    check: Check,
    /// Text that the check's error must contain, with both Terraform and OpenTofu.
    says: &'static str,
}

const MISTAKES: [Mistake; 14] = [
    Mistake {
        file: "examples/two-clusters/main.tf",
        change: ("var.clusters.west.name", "var.clusters.west.name\n  public = true"),
        check: Check::State,
        says: "module.join_west[0].kubernetes_service_v1.gateway[0] has a public address",
    },
    Mistake {
        file: "federation/main.tf",
        change: ("= var.backup != null\n    schedule", "= false\n    schedule"),
        check: Check::State,
        says: "the servers have no schedule of backups",
    },
    Mistake {
        file: "examples/two-clusters/main.tf",
        change: (
            "module \"records\" {",
            r#"resource "kubernetes_secret_v1" "token" {
  provider = kubernetes.west
  metadata {
    name = "sealane-join-token"
  }
  data = { token = "abc" }
}
module "records" {"#,
        ),
        check: Check::State,
        says: "kubernetes_secret_v1.token has the secret `data` in the state",
    },
    Mistake {
        file: "aws-eks/network.tf",
        change: (r#"strcontains(each.value.from, ":") ? null : each.value.from"#, r#""0.0.0.0/0""#),
        check: Check::Module("aws-eks"),
        says: "Only members come in, and only to the gateway's port.",
    },
    Mistake {
        file: "aws-eks/network.tf",
        change: (r#"var.public ? "internet-facing" : "internal""#, r#""internet-facing""#),
        check: Check::Module("aws-eks"),
        says: "An internal NLB that tells the caller's address",
    },
    Mistake {
        file: "aws-eks/identity.tf",
        change: (r#""s3:GetObject""#, r#""s3:*""#),
        check: Check::Module("aws-eks"),
        says: "The servers may do with the bucket what backups need, and nothing else.",
    },
    Mistake {
        file: "aws-eks/data.tf",
        change: ("noncurrent_days = var.old_backup_days", r#"noncurrent_days = "month""#),
        check: Check::Module("aws-eks"),
        says: r#"Inappropriate value for attribute "noncurrent_days""#,
    },
    Mistake {
        file: "azure-aks/data.tf",
        change: ("min_tls_version", "minimum_tls_version"),
        check: Check::Module("azure-aks"),
        says: r#"An argument named "minimum_tls_version" is not expected here"#,
    },
    Mistake {
        file: "azure-aks/identity.tf",
        change: ("issuer                    = var.oidc_issuer", ""),
        check: Check::Module("azure-aks"),
        says: r#"The argument "issuer" is required"#,
    },
    Mistake {
        file: "cluster-join/main.tf",
        change: ("= var.cloud.gateway_load_balancer.source_ranges", r#"= ["0.0.0.0/0"]"#),
        check: Check::Module("cluster-join"),
        says: "The load balancer opens port 15443 to the members alone.",
    },
    Mistake {
        file: "examples/two-clusters/main.tf",
        change: ("var.clusters.west.manage_coredns", "false"),
        check: Check::Module(EXAMPLE),
        says: "The pods of both clusters find the names of clusterset.local.",
    },
    Mistake {
        file: "federation/variables.tf",
        change: ("ephemeral   = true", "sensitive   = true"),
        check: Check::Module(EXAMPLE),
        says: "ephemeral value",
    },
    Mistake {
        file: "federation/variables.tf",
        change: (r#"optional(string, "17 */6 * * *")"#, r#"optional(string, "17 3 1 1 *")"#),
        check: Check::Module("federation"),
        says: "Backups go to the cloud's bucket every six hours.",
    },
    Mistake {
        file: "gcp-gke/main.tf",
        change: (r#"= "Internal""#, r#"= "External""#),
        check: Check::Module("gcp-gke"),
        says: "Members of all regions reach the internal load balancer, and nobody else.",
    },
];

impl Check {
    /// Runs the check. Returns its error, or `None` if it passes.
    fn run(&self, trial: &Trial) -> Result<Option<String>> {
        if let Check::Module(module) = self {
            return Ok(judge(trial, module).err().map(|error| format!("{error:#}")));
        }
        trial.terraform(EXAMPLE, &["init"])?.good()?;
        trial.terraform(EXAMPLE, &["apply", "-auto-approve", JOINING])?.good()?;
        let state = serde_json::from_str(&trial.terraform(EXAMPLE, &["show", "-json"])?.good()?)?;
        Ok(Some(broken(&state, Reach::Private).join("; ")).filter(|found| !found.is_empty()))
    }
}

#[test]
fn the_checks_find_mistakes() -> Result<()> {
    if !ready("the_checks_find_mistakes") {
        return Ok(());
    }
    let bench = Bench::new()?;
    each(&MISTAKES, |Mistake { file, change: (from, to), check, says }| {
        let mistake = format!("`{to}` instead of `{from}` in {file}");
        let trial = bench.trial()?;
        trial.change(file, from, to)?;
        let Some(said) = check.run(&trial).context(mistake.clone())? else {
            bail!("nothing fails with {mistake}");
        };
        // Terraform wraps its output.
        let line = said.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(line.contains(says), "with {mistake}, nothing says {says:?}:\n{said}");
        Ok(())
    })
}
