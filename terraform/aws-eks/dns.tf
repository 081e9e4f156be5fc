# CoreDNS answers for clusterset.local from the ServiceImports. The module appends one server block to the Corefile, and keeps
# the rest of it and all other settings of the add-on.

locals {
  create_addon = var.manage_coredns && !var.coredns_addon_exists
  adopt_addon  = var.manage_coredns && var.coredns_addon_exists

  # The option `multicluster` needs CoreDNS 1.12.2. An older CoreDNS does not start with it.
  multicluster_versions = "^v(1\\.12\\.([2-9]|[1-9][0-9]+)|1\\.(1[3-9]|[2-9][0-9])\\.[0-9]+|([2-9]|[1-9][0-9]+)\\.[0-9]+\\.[0-9]+)(-|$)"
  # Matches the zone outside of comments. CoreDNS does not start if two server blocks have the same zone.
  zone_pattern = "(?m)^[^#\\n]*clusterset\\.local"
  zone_block   = "clusterset.local:53 {\n    errors\n    kubernetes clusterset.local {\n        multicluster clusterset.local\n    }\n}\n"

  # EKS stores the settings as JSON or YAML.
  addon_document = coalesce(trimspace(join("", compact(data.aws_eks_addon.coredns[*].configuration_values))), "{}")
  addon_settings = try(jsondecode(local.addon_document), yamldecode(local.addon_document))
  # A cluster without CoreDNS gets the default Corefile of EKS.
  current_corefile = coalesce(
    try(local.addon_settings.corefile, null),
    try(data.kubernetes_config_map_v1.coredns[0].data["Corefile"], null),
    file("${path.module}/Corefile"),
  )
  corefile = can(regex(local.zone_pattern, local.current_corefile)) ? local.current_corefile : "${trimspace(local.current_corefile)}\n${local.zone_block}"
}

data "kubernetes_config_map_v1" "coredns" {
  count = var.manage_coredns ? 1 : 0

  metadata {
    name      = "coredns"
    namespace = "kube-system"
  }

  lifecycle {
    precondition {
      condition     = !local.auto_mode
      error_message = "On EKS Auto Mode, each node has a DNS server of its own: set auto_mode_corefile instead of manage_coredns."
    }
  }
}

data "aws_eks_addon_version" "coredns" {
  count = local.create_addon ? 1 : 0

  addon_name         = "coredns"
  kubernetes_version = data.aws_eks_cluster.this.version
  most_recent        = true
}

resource "aws_eks_addon" "coredns" {
  count = local.create_addon ? 1 : 0

  cluster_name                = var.cluster_name
  addon_name                  = "coredns"
  addon_version               = data.aws_eks_addon_version.coredns[0].version
  preserve                    = true
  resolve_conflicts_on_create = "OVERWRITE"
  resolve_conflicts_on_update = "OVERWRITE"
  configuration_values        = jsonencode({ corefile = local.corefile })
  tags                        = var.tags

  lifecycle {
    # Set at creation only, so that later upgrades and settings stay. The postconditions see the live values during the plan.
    ignore_changes = [addon_version, configuration_values]

    precondition {
      condition     = can(regex("(?m)^\\s*ready\\b", local.corefile))
      error_message = "The Corefile lacks the plugin `ready`, so the add-on's pods would never become ready. Add it to the ConfigMap kube-system/coredns."
    }
    postcondition {
      condition     = can(regex(local.multicluster_versions, self.addon_version))
      error_message = "manage_coredns needs CoreDNS 1.12.2 or newer, but the add-on's version is ${self.addon_version}. Upgrade Kubernetes and the add-on. Or set manage_coredns = false, and run `sealane dns apply` after the cluster has joined."
    }
    postcondition {
      condition     = can(regex("clusterset\\.local", self.configuration_values))
      error_message = "The add-on coredns exists, and its Corefile has no block for clusterset.local. Set coredns_addon_exists = true, and move aws_eks_addon.coredns[0] to aws_eks_addon.kept[0] with `terraform state mv`. The add-on keeps its settings."
    }
  }
}

data "aws_eks_addon" "coredns" {
  count = local.adopt_addon ? 1 : 0

  cluster_name = var.cluster_name
  addon_name   = "coredns"

  lifecycle {
    postcondition {
      condition     = can(regex(local.multicluster_versions, self.addon_version))
      error_message = "manage_coredns needs CoreDNS 1.12.2 or newer, but the add-on's version is ${self.addon_version}. Upgrade the add-on. Or set manage_coredns = false, and run `sealane dns apply` after the cluster has joined."
    }
  }
}

# The user's own add-on, imported. `../destroy` leaves it alone.
resource "aws_eks_addon" "kept" {
  count = local.adopt_addon ? 1 : 0

  cluster_name = var.cluster_name
  addon_name   = "coredns"
  preserve     = true
  # If somebody has edited the add-on's objects in the cluster, the update fails and changes nothing.
  resolve_conflicts_on_update = "NONE"
  # This is the whole document. If it has the block already, it stays byte for byte, so that the plan is empty.
  configuration_values = (
    try(local.addon_settings.corefile, null) == local.corefile
    ? data.aws_eks_addon.coredns[0].configuration_values
    : jsonencode(merge(local.addon_settings, { corefile = local.corefile }))
  )

  lifecycle {
    ignore_changes = [pod_identity_association, service_account_role_arn, tags]
  }
}
