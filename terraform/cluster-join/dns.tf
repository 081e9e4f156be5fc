# How the cluster's DNS server learns the names of clusterset.local.

locals {
  config_map = var.cloud.dns.config_map
  zone       = "clusterset.local"
  agents_ip  = one(kubernetes_service_v1.dns[*].spec[0].cluster_ip)
  block      = local.agents_ip == null ? null : "${local.zone}:53 {\n    errors\n    forward . ${local.agents_ip}\n}\n"
  is_whole   = try(local.config_map.text, "") != ""

  stub_domains = jsonencode({ (local.zone) = [local.agents_ip] })
  # On GKE, the caches follow kube-dns or Cloud DNS.
  has_cache = var.node_local_dns && try(local.config_map.name, "") != "kube-dns" && var.cloud.dns.load_balancer == null
}

# An address that stays as long as this does, whatever becomes of the chart's Service.
resource "kubernetes_service_v1" "dns" {
  count = local.config_map != null || local.has_cache ? 1 : 0

  metadata {
    name      = "sealane-zone"
    namespace = local.namespace
  }

  spec {
    selector = local.pods.agent

    dynamic "port" {
      for_each = ["UDP", "TCP"]
      content {
        name        = lower(port.value)
        protocol    = port.value
        port        = 53
        target_port = 5353
      }
    }
  }

  depends_on = [helm_release.crds, data.kubernetes_resources.aks_automatic]

  lifecycle {
    # GKE adds these annotations.
    ignore_changes = [
      metadata[0].annotations["cloud.google.com/neg"],
      metadata[0].annotations["cloud.google.com/neg-status"],
    ]
  }
}

# A key that nobody else writes: it goes with this.
resource "kubernetes_config_map_v1_data" "dns" {
  count = local.config_map == null || local.is_whole ? 0 : 1

  metadata {
    name      = local.config_map.name
    namespace = "kube-system"
  }

  # Without `force`, a key that somebody else writes is an error and no loss.
  field_manager = "sealane-terraform"
  data = {
    (local.config_map.key) = local.config_map.format == "corefile" ? local.block : local.stub_domains
  }

  depends_on = [helm_release.cluster]
}

# A whole Corefile gets a ConfigMap of its own. Where there is one of that name, Helm refuses. After a `destroy` it stays, because
# nodes may still read it.
resource "helm_release" "corefile" {
  count = local.is_whole ? 1 : 0

  name      = "sealane-corefile"
  namespace = local.namespace
  chart     = "${path.module}/corefile"
  values = [yamlencode({
    name     = local.config_map.name
    key      = local.config_map.key
    corefile = "${trimspace(local.config_map.text)}\n${local.block}"
  })]

  depends_on = [helm_release.cluster]
}

# NodeLocal DNSCache adds the stub domains of this ConfigMap to its Corefile, which belongs to whoever installed it. Clusters with
# CoreDNS have no such ConfigMap; where there is one, the API server refuses.
resource "kubernetes_config_map_v1" "node_local" {
  count = local.has_cache ? 1 : 0

  metadata {
    name      = "kube-dns"
    namespace = "kube-system"
  }

  data = { stubDomains = local.stub_domains }

  depends_on = [helm_release.cluster]
}

# For a DNS server outside of the cluster. Two, because not every cloud takes both protocols in one.
resource "kubernetes_service_v1" "dns_balancer" {
  for_each = var.cloud.dns.load_balancer == null ? [] : toset(["tcp", "udp"])

  metadata {
    name        = "sealane-zone-${each.key}"
    namespace   = local.namespace
    annotations = var.cloud.dns.load_balancer.annotations
  }

  spec {
    type                        = "LoadBalancer"
    load_balancer_ip            = var.cloud.dns.load_balancer.ip
    load_balancer_source_ranges = var.cloud.dns.load_balancer.source_ranges
    external_traffic_policy     = "Local"
    selector                    = local.pods.agent

    port {
      name        = "dns"
      protocol    = upper(each.key)
      port        = 53
      target_port = 5353
    }
  }

  depends_on = [helm_release.crds]

  lifecycle {
    # Controllers write these fields. A difference in the class replaces the load balancer.
    ignore_changes = [
      spec[0].load_balancer_class,
      metadata[0].annotations["cloud.google.com/neg"],
      metadata[0].annotations["cloud.google.com/neg-status"],
      metadata[0].annotations["networking.gke.io/backend-service"],
      metadata[0].annotations["networking.gke.io/target-pool"],
    ]
  }
}
