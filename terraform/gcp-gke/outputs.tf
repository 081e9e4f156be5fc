output "server_load_balancer" {
  description = "How the servers' load balancers are made, for the module `federation`."
  value = {
    class         = null
    annotations   = local.annotations
    source_ranges = distinct(concat(local.sources, var.pod_ranges))
  }
}

output "gateway_load_balancer" {
  description = "How the gateways' load balancer is made, for the module `cluster-join`."
  value = {
    class               = null
    annotations         = local.annotations
    source_ranges       = local.sources
    proxy_protocol_from = []
    health_checks_from  = []
  }
}

output "preflight_checks" {
  description = "The checks that the modules `federation` and `cluster-join` run in the cluster before they install."
  value       = []
}

output "service_account_annotations" {
  description = "Annotations by which the ServiceAccounts of servers and backups are somebody in the cloud."
  value       = var.servers ? { "iam.gke.io/gcp-service-account" = google_service_account.servers[0].email } : {}
}

output "pod_labels" {
  description = "Labels that the same needs of their pods."
  value       = {}
}

output "backup_destination" {
  description = "Where backups go."
  value       = var.servers ? "gs://${google_storage_bucket.kept[0].name}/federation" : null
}

output "metadata_credentials" {
  description = "Whether pods get the cloud's credentials from its metadata service."
  value       = true
}

output "root_key" {
  description = "The commands that store the root key (`save`), to run once after the servers have started, and that print it (`read`), to rebuild a lost hub. The key passes through no state, file or argument."
  value = var.servers ? {
    save = "kubectl -n sealane-system get secret sealane-federation -o jsonpath='{.data}' | gcloud secrets versions add ${google_secret_manager_secret.kept[0].secret_id} --project=${var.project} --data-file=-"
    read = "gcloud secrets versions access latest --secret=${google_secret_manager_secret.kept[0].secret_id} --project=${var.project}"
  } : null
}

output "oidc_issuer" {
  description = "Who signs the tokens of the cluster's ServiceAccounts."
  value       = local.issuer
}

output "dns" {
  description = "How the cluster's DNS server learns the names of `clusterset.local`, for the module `cluster-join`."
  value = {
    multicluster = false
    config_map = var.cluster_dns != "kube-dns" ? null : {
      name   = "kube-dns"
      key    = "stubDomains"
      format = "stub-domains"
    }
    load_balancer = var.cluster_dns != "cloud-dns" ? null : {
      ip          = google_compute_address.dns[0].address
      annotations = { "networking.gke.io/load-balancer-type" = "Internal" }
      # The addresses from which Cloud DNS forwards.
      source_ranges = ["35.199.192.0/19"]
    }
  }
}

output "kept" {
  description = "What `../destroy` leaves in the cloud."
  value = var.servers && !var.delete_data ? [
    "Cloud Storage bucket ${google_storage_bucket.kept[0].name}: backups",
    "Secret Manager ${google_secret_manager_secret.kept[0].secret_id}: the federation's root key",
  ] : []
}
