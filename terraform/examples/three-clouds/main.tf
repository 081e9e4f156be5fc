# EKS, GKE and AKS in one federation, over the internet. The servers run in the EKS cluster `aws`.

terraform {
  required_version = ">= 1.11.0"

  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = "~> 6.66"
    }
    azurerm = {
      source  = "hashicorp/azurerm"
      version = "~> 5.10"
    }
    google = {
      source  = "hashicorp/google"
      version = "~> 8.7"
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
  region = var.aws.region
}

provider "azurerm" {
  subscription_id     = var.azure.subscription_id
  storage_use_azuread = true
  features {}
}

provider "google" {
  project = var.google.project
}

provider "kubernetes" {
  alias          = "aws"
  config_path    = var.kubeconfig
  config_context = var.aws.context
}

provider "kubernetes" {
  alias          = "google"
  config_path    = var.kubeconfig
  config_context = var.google.context
}

provider "kubernetes" {
  alias          = "azure"
  config_path    = var.kubeconfig
  config_context = var.azure.context
}

provider "helm" {
  alias = "aws"
  kubernetes = {
    config_path    = var.kubeconfig
    config_context = var.aws.context
  }
}

provider "helm" {
  alias = "google"
  kubernetes = {
    config_path    = var.kubeconfig
    config_context = var.google.context
  }
}

provider "helm" {
  alias = "azure"
  kubernetes = {
    config_path    = var.kubeconfig
    config_context = var.azure.context
  }
}

locals {
  # The one input that the states of all clusters share.
  members = jsondecode(file("${path.module}/members.json"))
  # It is there after the first `apply`: the output `describe_command` says how.
  federation = var.join ? jsondecode(file(var.federation_file)) : null
}

module "aws" {
  source    = "../../aws-eks"
  providers = { aws = aws, kubernetes = kubernetes.aws }

  cluster_name = var.aws.cluster
  members      = local.members
  public       = true
  servers      = true
  delete_data  = var.delete_data

  # How pods find the names of clusterset.local.
  manage_coredns       = var.aws.manage_coredns
  coredns_addon_exists = var.aws.coredns_addon_exists
  auto_mode_corefile   = var.aws.auto_mode_corefile
}

module "google" {
  source = "../../gcp-gke"

  project      = var.google.project
  location     = var.google.location
  cluster_name = var.google.cluster
  members      = local.members
  public       = true
}

module "azure" {
  source = "../../azure-aks"

  resource_group_name = var.azure.resource_group
  location            = var.azure.location
  oidc_issuer         = var.azure.oidc_issuer
  members             = local.members
  public              = true
}

module "federation" {
  source    = "../../federation"
  providers = { helm = helm.aws, kubernetes = kubernetes.aws }

  domain   = var.domain
  cloud    = module.aws
  image    = { registry = var.registry }
  root_key = var.root_key
  restore  = var.restore
}

module "records" {
  source = "../../aws-eks/records"

  zone    = var.zone_id
  records = module.federation.records
}

module "join_aws" {
  source    = "../../cluster-join"
  count     = var.join ? 1 : 0
  providers = { helm = helm.aws, helm.hub = helm.aws, kubernetes = kubernetes.aws }

  name         = "aws"
  federation   = local.federation
  cloud        = module.aws
  image        = { registry = var.registry }
  install_crds = false

  # What the clusters join has to be there before, also where a lost hub is rebuilt.
  depends_on = [module.federation]
}

module "join_google" {
  source    = "../../cluster-join"
  count     = var.join ? 1 : 0
  providers = { helm = helm.google, helm.hub = helm.aws, kubernetes = kubernetes.google }

  name       = "google"
  federation = local.federation
  cloud      = module.google
  image      = { registry = var.registry }

  # What the clusters join has to be there before, also where a lost hub is rebuilt.
  depends_on = [module.federation]
}

module "join_azure" {
  source    = "../../cluster-join"
  count     = var.join ? 1 : 0
  providers = { helm = helm.azure, helm.hub = helm.aws, kubernetes = kubernetes.azure }

  name       = "azure"
  federation = local.federation
  cloud      = module.azure
  image      = { registry = var.registry }

  # What the clusters join has to be there before, also where a lost hub is rebuilt.
  depends_on = [module.federation]
}
