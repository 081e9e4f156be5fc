# Yours go here.
region   = "eu-central-1"
domain   = "sealane.example.org"
zone_id  = "Z0123456789"
registry = "registry.example.org"

# manage_coredns creates the EKS add-on coredns, with a server block for clusterset.local. If the cluster has this add-on already,
# runs Kubernetes 1.32 or older, or uses EKS Auto Mode, see "Cluster DNS" in docs/start/clouds.md.
clusters = {
  east = { name = "east", context = "east", manage_coredns = true }
  west = { name = "west", context = "west", manage_coredns = true }
}
