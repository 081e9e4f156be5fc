//! Mutation tests of the module checks: a mistake is written into a copy, and the responsible check must fail.

use super::{FEDERATION_FILE_VAR, for_each_parallel, ready, validate_and_test};
use anyhow::{Context, Result, bail, ensure};
use sealane_tests::terraform::rules::{NetworkExposure, violations};
use sealane_tests::terraform::runner::{TerraformRunner, TerraformWorkspace};

/// The Terraform example whose state is checked against the security rules.
const EXAMPLE: &str = "examples/two-clusters";

/// The check that detects a mutation.
enum MutationCheck {
    /// Runs `terraform validate` and `terraform test` on this module.
    Module(&'static str),
    /// Checks the security rules on the state of the [example](EXAMPLE).
    State,
}

/// A plausible mistake that the mutation test writes into a Terraform module.
struct ModuleMutation {
    file: &'static str,
    /// The original text and its replacement.
    change: (&'static str, &'static str),
    check: MutationCheck,
    /// Text that the check's error must contain, with both Terraform and OpenTofu.
    expected_error: &'static str,
}

const MUTATIONS: [ModuleMutation; 14] = [
    ModuleMutation {
        file: "examples/two-clusters/main.tf",
        change: ("var.clusters.west.name", "var.clusters.west.name\n  public = true"),
        check: MutationCheck::State,
        expected_error: "module.join_west[0].kubernetes_service_v1.gateway[0] has a public address",
    },
    ModuleMutation {
        file: "federation/main.tf",
        change: ("= var.backup != null\n    schedule", "= false\n    schedule"),
        check: MutationCheck::State,
        expected_error: "the servers have no schedule of backups",
    },
    ModuleMutation {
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
        check: MutationCheck::State,
        expected_error: "kubernetes_secret_v1.token has the secret `data` in the state",
    },
    ModuleMutation {
        file: "aws-eks/network.tf",
        change: (r#"strcontains(each.value.from, ":") ? null : each.value.from"#, r#""0.0.0.0/0""#),
        check: MutationCheck::Module("aws-eks"),
        expected_error: "Only members come in, and only to the gateway's port.",
    },
    ModuleMutation {
        file: "aws-eks/network.tf",
        change: (r#"var.public ? "internet-facing" : "internal""#, r#""internet-facing""#),
        check: MutationCheck::Module("aws-eks"),
        expected_error: "An internal NLB that tells the caller's address",
    },
    ModuleMutation {
        file: "aws-eks/identity.tf",
        change: (r#""s3:GetObject""#, r#""s3:*""#),
        check: MutationCheck::Module("aws-eks"),
        expected_error: "The servers may do with the bucket what backups need, and nothing else.",
    },
    ModuleMutation {
        file: "aws-eks/data.tf",
        change: ("noncurrent_days = var.old_backup_days", r#"noncurrent_days = "month""#),
        check: MutationCheck::Module("aws-eks"),
        expected_error: r#"Inappropriate value for attribute "noncurrent_days""#,
    },
    ModuleMutation {
        file: "azure-aks/data.tf",
        change: ("min_tls_version", "minimum_tls_version"),
        check: MutationCheck::Module("azure-aks"),
        expected_error: r#"An argument named "minimum_tls_version" is not expected here"#,
    },
    ModuleMutation {
        file: "azure-aks/identity.tf",
        change: ("issuer                    = var.oidc_issuer", ""),
        check: MutationCheck::Module("azure-aks"),
        expected_error: r#"The argument "issuer" is required"#,
    },
    ModuleMutation {
        file: "cluster-join/main.tf",
        change: ("= var.cloud.gateway_load_balancer.source_ranges", r#"= ["0.0.0.0/0"]"#),
        check: MutationCheck::Module("cluster-join"),
        expected_error: "The load balancer opens port 15443 to the members alone.",
    },
    ModuleMutation {
        file: "examples/two-clusters/main.tf",
        change: ("var.clusters.west.manage_coredns", "false"),
        check: MutationCheck::Module(EXAMPLE),
        expected_error: "The pods of both clusters find the names of clusterset.local.",
    },
    ModuleMutation {
        file: "federation/variables.tf",
        change: ("ephemeral   = true", "sensitive   = true"),
        check: MutationCheck::Module(EXAMPLE),
        expected_error: "ephemeral value",
    },
    ModuleMutation {
        file: "federation/variables.tf",
        change: (r#"optional(string, "17 */6 * * *")"#, r#"optional(string, "17 3 1 1 *")"#),
        check: MutationCheck::Module("federation"),
        expected_error: "Backups go to the cloud's bucket every six hours.",
    },
    ModuleMutation {
        file: "gcp-gke/main.tf",
        change: (r#"= "Internal""#, r#"= "External""#),
        check: MutationCheck::Module("gcp-gke"),
        expected_error: "Members of all regions reach the internal load balancer, and nobody else.",
    },
];

impl MutationCheck {
    /// Runs the check that should detect a mutation. Returns its error, or `None` if it passes.
    fn run(&self, workspace: &TerraformWorkspace) -> Result<Option<String>> {
        if let MutationCheck::Module(module) = self {
            return Ok(validate_and_test(workspace, module).err().map(|error| format!("{error:#}")));
        }
        workspace.terraform(EXAMPLE, &["init"])?.success()?;
        workspace.terraform(EXAMPLE, &["apply", "-auto-approve", FEDERATION_FILE_VAR])?.success()?;
        let state = serde_json::from_str(&workspace.terraform(EXAMPLE, &["show", "-json"])?.success()?)?;
        Ok(Some(violations(&state, NetworkExposure::Private).join("; ")).filter(|found| !found.is_empty()))
    }
}

#[test]
fn the_checks_find_mistakes() -> Result<()> {
    if !ready("the_checks_find_mistakes") {
        return Ok(());
    }
    let bench = TerraformRunner::new()?;
    for_each_parallel(&MUTATIONS, |ModuleMutation { file, change: (from, to), check, expected_error }| {
        let mistake = format!("`{to}` instead of `{from}` in {file}");
        let workspace = bench.workspace()?;
        workspace.change(file, from, to)?;
        let Some(failure) = check.run(&workspace).context(mistake.clone())? else {
            bail!("nothing fails with {mistake}");
        };
        // Join the lines before matching, because Terraform wraps its output.
        let line = failure.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(line.contains(expected_error), "with {mistake}, nothing says {expected_error:?}:\n{failure}");
        Ok(())
    })
}
