# Two EKS clusters in one account, whose networks reach each other. The servers run in the cluster `east`.

terraform {
  required_version = ">= 1.11.0"

  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = "~> 6.66"
    }
    helm = {
      source  = "hashicorp/helm"
      version = "~> 3.3"
    }
    kubernetes = {
      source  = "hashicorp/kubernetes"
      version = "~> 3.4"
    }
  }
}

provider "aws" {
  region = var.region
}

provider "kubernetes" {
  alias          = "east"
  config_path    = var.kubeconfig
  config_context = var.clusters.east.context
}

provider "kubernetes" {
  alias          = "west"
  config_path    = var.kubeconfig
  config_context = var.clusters.west.context
}

provider "helm" {
  alias = "east"
  kubernetes = {
    config_path    = var.kubeconfig
    config_context = var.clusters.east.context
  }
}

provider "helm" {
  alias = "west"
  kubernetes = {
    config_path    = var.kubeconfig
    config_context = var.clusters.west.context
  }
}

locals {
  members = jsondecode(file("${path.module}/members.json"))
  # It is there after the first `apply`: the output `describe_command` says how.
  federation = var.join ? jsondecode(file(var.federation_file)) : null
}

module "east" {
  source    = "../../aws-eks"
  providers = { aws = aws, kubernetes = kubernetes.east }

  cluster_name = var.clusters.east.name
  members      = local.members
  servers      = true
  delete_data  = var.delete_data

  # How pods find the names of clusterset.local.
  manage_coredns       = var.clusters.east.manage_coredns
  coredns_addon_exists = var.clusters.east.coredns_addon_exists
  auto_mode_corefile   = var.clusters.east.auto_mode_corefile
}

module "west" {
  source    = "../../aws-eks"
  providers = { aws = aws, kubernetes = kubernetes.west }

  cluster_name = var.clusters.west.name
  members      = local.members

  # How pods find the names of clusterset.local.
  manage_coredns       = var.clusters.west.manage_coredns
  coredns_addon_exists = var.clusters.west.coredns_addon_exists
  auto_mode_corefile   = var.clusters.west.auto_mode_corefile
}

module "federation" {
  source    = "../../federation"
  providers = { helm = helm.east, kubernetes = kubernetes.east }

  domain   = var.domain
  cloud    = module.east
  image    = { registry = var.registry }
  root_key = var.root_key
  restore  = var.restore
}

module "records" {
  source = "../../aws-eks/records"

  zone    = var.zone_id
  records = module.federation.records
}

module "join_east" {
  source    = "../../cluster-join"
  count     = var.join ? 1 : 0
  providers = { helm = helm.east, helm.hub = helm.east, kubernetes = kubernetes.east }

  name         = "east"
  federation   = local.federation
  cloud        = module.east
  image        = { registry = var.registry }
  install_crds = false

  # What the clusters join has to be there before, also where a lost hub is rebuilt.
  depends_on = [module.federation]
}

module "join_west" {
  source    = "../../cluster-join"
  count     = var.join ? 1 : 0
  providers = { helm = helm.west, helm.hub = helm.east, kubernetes = kubernetes.west }

  name       = "west"
  federation = local.federation
  cloud      = module.west
  image      = { registry = var.registry }

  # What the clusters join has to be there before, also where a lost hub is rebuilt.
  depends_on = [module.federation]
}
