# Yours go here.

# manage_coredns creates the EKS add-on coredns, with a server block for clusterset.local. If the cluster has this add-on already,
# runs Kubernetes 1.32 or older, or uses EKS Auto Mode, see "Cluster DNS" in docs/start/clouds.md.
aws = { region = "eu-central-1", cluster = "hub", context = "aws", manage_coredns = true }

google = { project = "acme-prod-1", location = "europe-west1", cluster = "west", context = "google" }
azure = {
  subscription_id = "01234567-89ab-cdef-0123-456789abcdef"
  resource_group  = "sealane"
  location        = "westeurope"
  oidc_issuer     = "https://westeurope.oic.prod-aks.azure.com/0/1/"
  context         = "azure"
}
domain   = "sealane.example.org"
zone_id  = "Z0123456789"
registry = "registry.example.org"
