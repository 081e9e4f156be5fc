locals {
  ingress_values = length(var.ingress_namespaces) == 0 ? [] : [yamlencode({
    ingress = {
      namespaces = var.ingress_namespaces
      loadBalancer = {
        annotations = var.cloud.gateway_load_balancer.ingress_annotations
        class       = join("", var.cloud.gateway_load_balancer.class[*])
      }
    }
  })]

  namespace = "sealane-system"

  image = {
    registry    = var.image.registry
    repository  = var.image.repository
    tag         = var.image.tag
    digest      = var.image.digest
    pullSecrets = [for name in var.image.pull_secrets : { name = name }]
  }

  admission = merge(
    { for name, value in { issuer = var.cloud.oidc_issuer, jwks = var.jwks } : name => value if value != null },
    # Omitted unless they are used, because older CRDs and servers refuse these fields.
    { for name, value in { identities = var.identities } : name => value if length(value) > 0 },
    { for name, value in { drained = var.drained } : name => value if value },
    {
      subject = "system:serviceaccount:${local.namespace}:sealane-agent"
      exports = var.exports
      imports = var.imports
      removed = var.removed
    },
  )

  # By what Services choose the chart's pods.
  pods = { for component in ["agent", "gateway"] : component => {
    "app.kubernetes.io/name"      = "sealane"
    "app.kubernetes.io/instance"  = "sealane-cluster"
    "app.kubernetes.io/component" = component
  } }

  linger = { for seconds in var.cloud.gateway_load_balancer.linger_seconds[*] : "lingerSeconds" => seconds }

  balancers = flatten(kubernetes_service_v1.gateway[*].status[*].load_balancer[*].ingress[*])
  gateways = [
    for balancer in local.balancers :
    "${try(coalesce(balancer.hostname), strcontains(balancer.ip, ":") ? "[${balancer.ip}]" : balancer.ip)}:15443"
  ]
}

# The right to join. Without this object the cluster stays a member, but it could not join again.
resource "helm_release" "admission" {
  provider = helm.hub

  name      = "sealane-admission-${substr(sha256(var.name), 0, 8)}"
  namespace = local.namespace
  chart     = "${path.module}/admission"
  values    = [yamlencode({ name = var.name, spec = local.admission })]

  depends_on = [data.kubernetes_resources.aks_automatic]
}

# It also makes the namespace, which stays when this is destroyed. The hub has both already.
resource "helm_release" "crds" {
  count = var.install_crds ? 1 : 0

  name             = "sealane-crds"
  namespace        = local.namespace
  create_namespace = true
  chart            = var.charts == null ? "${path.module}/../../charts/sealane-crds" : "sealane-crds"
  repository       = one(var.charts[*].repository)
  version          = one(var.charts[*].version)
  values           = [yamlencode({ image = local.image })]

  depends_on = [data.kubernetes_resources.aks_automatic]
}

# With these labels, new pods get a readiness gate: a rollout waits until the load balancer reports each gateway healthy.
resource "kubernetes_labels" "namespace" {
  count = var.gateways > 0 && length(var.cloud.gateway_load_balancer.namespace_labels) > 0 ? 1 : 0

  api_version   = "v1"
  kind          = "Namespace"
  labels        = var.cloud.gateway_load_balancer.namespace_labels
  field_manager = "sealane-terraform"

  metadata {
    name = local.namespace
  }

  depends_on = [helm_release.crds]
}

resource "kubernetes_labels" "ingress_namespace" {
  for_each = toset([for name in var.ingress_namespaces : name if name != "*" && length(var.cloud.gateway_load_balancer.namespace_labels) > 0])

  api_version   = "v1"
  kind          = "Namespace"
  labels        = var.cloud.gateway_load_balancer.namespace_labels
  field_manager = "sealane-terraform"

  metadata {
    name = each.key
  }
}

# A Service's class is immutable. The Service ignores the live class, so this replaces it when the input changes.
resource "terraform_data" "load_balancer_class" {
  input = var.cloud.gateway_load_balancer.class
}

# Where other clusters call. The chart's own Service can state neither a load balancer's class nor who may call.
resource "kubernetes_service_v1" "gateway" {
  count = var.gateways > 0 ? 1 : 0

  metadata {
    name        = "sealane-gateway-public"
    namespace   = local.namespace
    annotations = var.cloud.gateway_load_balancer.annotations
  }

  spec {
    type                        = "LoadBalancer"
    load_balancer_class         = var.cloud.gateway_load_balancer.class
    load_balancer_source_ranges = var.cloud.gateway_load_balancer.source_ranges
    # Keeps the caller's address, and has the load balancer ask which nodes have a gateway that is ready.
    external_traffic_policy = "Local"
    selector                = local.pods.gateway

    port {
      name        = "gateway"
      port        = 15443
      target_port = "gateway"
    }
  }

  depends_on = [helm_release.crds, data.kubernetes_resources.aks_automatic]

  lifecycle {
    # Controllers write these fields. The AWS Load Balancer Controller's webhook sets a class where there is none, and a
    # difference in the class replaces the load balancer. GKE adds the annotations.
    ignore_changes = [
      spec[0].load_balancer_class,
      metadata[0].annotations["cloud.google.com/neg"],
      metadata[0].annotations["cloud.google.com/neg-status"],
      metadata[0].annotations["networking.gke.io/backend-service"],
      metadata[0].annotations["networking.gke.io/target-pool"],
    ]
    replace_triggered_by = [terraform_data.load_balancer_class]
  }
}

resource "helm_release" "cluster" {
  name       = "sealane-cluster"
  namespace  = local.namespace
  chart      = var.charts == null ? "${path.module}/../../charts/sealane-cluster" : "sealane-cluster"
  repository = one(var.charts[*].repository)
  version    = one(var.charts[*].version)
  # Gateways are replaced one by one, and a load balancer can take 5 minutes to register each.
  timeout = 600 + 300 * var.gateways

  values = concat([yamlencode({
    image = local.image
    join = {
      method     = "serviceAccount"
      cluster    = var.name
      federation = var.federation.federation
      root       = var.federation.root
      servers    = var.federation.servers
    }
    cluster = {
      network          = var.network
      gatewayAddresses = local.gateways
    }
    gateway = merge({
      enabled           = var.gateways > 0
      replicas          = max(var.gateways, 1)
      proxyProtocolFrom = var.cloud.gateway_load_balancer.proxy_protocol_from
      service           = { type = "ClusterIP" }
    }, local.linger)
    networkPolicy = {
      healthChecksFrom = [for range in var.cloud.gateway_load_balancer.health_checks_from : { ipBlock = { cidr = range } }]
    }
    rbac      = { coreDNS = { create = var.cloud.dns.multicluster } }
    injection = { enabled = var.sidecars || var.node_proxy }
  })], var.node_proxy ? [yamlencode({ nodeProxy = { enabled = true } })] : [], local.ingress_values, var.values)

  depends_on = [helm_release.admission, helm_release.crds, kubernetes_labels.namespace]
}
