# What no example has: servers on GKE and on AKS, and GKE with Cloud DNS. The contexts select the stand-ins' controllers.

terraform {
  required_providers {
    azurerm    = { source = "hashicorp/azurerm" }
    google     = { source = "hashicorp/google" }
    helm       = { source = "hashicorp/helm" }
    kubernetes = { source = "hashicorp/kubernetes" }
  }
}

variable "federation_file" {
  type = string
}

provider "azurerm" {
  features {}
}

provider "kubernetes" {
  alias          = "google"
  config_context = "google"
}

provider "kubernetes" {
  alias          = "azure"
  config_context = "azure"
}

locals {
  members = { all = ["10.0.0.0/8"] }
}

module "google" {
  source = "../../gcp-gke"

  project      = "acme-prod-1"
  location     = "europe-west1"
  cluster_name = "hub"
  members      = local.members
  servers      = true
  pod_ranges   = ["10.4.0.0/14"]
  cluster_dns  = "cloud-dns"
}

module "azure" {
  source = "../../azure-aks"

  resource_group_name  = "sealane"
  location             = "westeurope"
  oidc_issuer          = "https://westeurope.oic.prod-aks.azure.com/0/1/"
  members              = local.members
  servers              = true
  pod_ranges           = ["10.244.0.0/16"]
  storage_account_name = "acmebackups"
  key_vault_name       = "acme-sealane"
  tenant_id            = "01234567-89ab-cdef-0123-456789abcdef"
}

module "federation_google" {
  source    = "../../federation"
  providers = { helm = helm, kubernetes = kubernetes.google }

  domain  = "google.example.org"
  servers = 1
  cloud   = module.google
}

module "federation_azure" {
  source    = "../../federation"
  providers = { helm = helm, kubernetes = kubernetes.azure }

  domain  = "azure.example.org"
  servers = 1
  cloud   = module.azure
}

module "join_google" {
  source    = "../../cluster-join"
  providers = { helm = helm, helm.hub = helm, kubernetes = kubernetes.google }

  name         = "google"
  federation   = jsondecode(file(var.federation_file))
  cloud        = module.google
  install_crds = false
}
