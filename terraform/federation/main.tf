locals {
  namespace = "sealane-system"
  names     = [for index in range(var.servers) : "${index}.${var.domain}"]

  image = {
    registry    = var.image.registry
    repository  = var.image.repository
    tag         = var.image.tag
    digest      = var.image.digest
    pullSecrets = [for name in var.image.pull_secrets : { name = name }]
  }

  backup = {
    enabled             = var.backup != null
    schedule            = try(var.backup.schedule, "17 */6 * * *")
    keep                = try(var.backup.keep, 28)
    destination         = var.backup == null ? "" : coalesce(var.backup.destination, var.cloud.backup_destination)
    existingSecret      = try(coalesce(var.backup.existing_secret), "")
    metadataCredentials = var.cloud.metadata_credentials
  }
}

# The CRDs, and the namespace. Both stay with all that is in them, and so does this release: `../destroy` leaves alone what is named `kept`.
resource "helm_release" "kept" {
  name             = "sealane-crds"
  namespace        = local.namespace
  create_namespace = true
  chart            = var.charts == null ? "${path.module}/../../charts/sealane-crds" : "sealane-crds"
  repository       = one(var.charts[*].repository)
  version          = one(var.charts[*].version)
  values           = [yamlencode({ image = local.image })]
}

# With these labels, new pods get a readiness gate: a rollout waits until the load balancer reports each server healthy.
resource "kubernetes_labels" "namespace" {
  count = length(var.cloud.server_load_balancer.namespace_labels) > 0 ? 1 : 0

  api_version = "v1"
  kind        = "Namespace"
  labels      = var.cloud.server_load_balancer.namespace_labels
  # The module cluster-join sets the same labels on the hub. They stay until both field managers have removed them.
  field_manager = "sealane-terraform-federation"

  metadata {
    name = helm_release.kept.namespace
  }
}

# A Service's class is immutable. The Services ignore the live class, so this replaces them when the input changes.
resource "terraform_data" "load_balancer_class" {
  input = var.cloud.server_load_balancer.class
}

# A load balancer for each server: a server is told its address before it starts, and others dial this very one.
resource "kubernetes_service_v1" "server" {
  count = var.servers

  metadata {
    name      = "sealane-server-${count.index}"
    namespace = helm_release.kept.namespace
    annotations = merge(var.cloud.server_load_balancer.annotations, {
      "external-dns.alpha.kubernetes.io/hostname" = local.names[count.index]
    })
  }

  spec {
    type                        = "LoadBalancer"
    load_balancer_class         = var.cloud.server_load_balancer.class
    load_balancer_source_ranges = var.cloud.server_load_balancer.source_ranges
    external_traffic_policy     = "Local"
    # Servers become ready through each other.
    publish_not_ready_addresses = true
    selector = {
      "app.kubernetes.io/name"             = "sealane"
      "app.kubernetes.io/instance"         = "sealane-federation"
      "app.kubernetes.io/component"        = "federation"
      "statefulset.kubernetes.io/pod-name" = "sealane-federation-${count.index}"
    }

    port {
      name        = "grpc"
      port        = 7443
      target_port = "grpc"
    }
  }

  depends_on = [data.kubernetes_resources.aks_automatic]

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

# The root key of a hub that was lost. The chart takes this Secret over, and the servers join the federation that it records.
resource "kubernetes_secret_v1" "kept" {
  count = var.restore ? 1 : 0

  metadata {
    name      = "sealane-federation"
    namespace = helm_release.kept.namespace
    labels    = { "app.kubernetes.io/managed-by" = "Helm" }
    annotations = {
      "meta.helm.sh/release-name"      = "sealane-federation"
      "meta.helm.sh/release-namespace" = local.namespace
    }
  }

  binary_data_wo          = jsondecode(var.root_key)
  binary_data_wo_revision = 1

  lifecycle {
    ignore_changes  = [metadata]
    prevent_destroy = true
  }
}

resource "helm_release" "federation" {
  name       = "sealane-federation"
  namespace  = helm_release.kept.namespace
  chart      = var.charts == null ? "${path.module}/../../charts/sealane-federation" : "sealane-federation"
  repository = one(var.charts[*].repository)
  version    = one(var.charts[*].version)
  # Servers are replaced one by one, and a load balancer can take 5 minutes to register each.
  timeout = 600 + 300 * var.servers

  values = concat([yamlencode({
    image        = local.image
    commonLabels = var.cloud.pod_labels
    federation   = { trustDomain = var.trust_domain }
    servers = {
      replicas       = var.servers
      certificateTtl = var.certificate_ttl
      persistence    = { size = var.storage.size, storageClassName = var.storage.class }
      # The status API stays inside of the cluster.
      addresses = [for index, name in local.names : {
        grpc   = "${name}:7443"
        status = "sealane-federation-${index}.sealane-federation.${local.namespace}.svc.cluster.local:7444"
      }]
    }
    serviceAccount = { annotations = var.cloud.service_account_annotations }
    backup         = local.backup
    restore        = { from = var.restore ? local.backup.destination : "" }
  })], var.values)

  depends_on = [kubernetes_secret_v1.kept, kubernetes_labels.namespace, data.kubernetes_resources.aks_automatic]

  lifecycle {
    # No validation of `restore`: the Secret would then depend on all that `backup` depends on, and go with it.
    precondition {
      condition     = !var.restore || var.backup != null
      error_message = "restore needs to know where the backups are: do not set backup to null."
    }
  }
}
