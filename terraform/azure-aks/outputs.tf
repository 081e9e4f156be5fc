output "server_load_balancer" {
  description = "How the servers' load balancers are made, for the module `federation`."
  value = {
    class         = null
    annotations   = local.annotations
    source_ranges = local.server_sources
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
  value       = var.allow_automatic ? [] : ["aks-automatic"]
}

output "service_account_annotations" {
  description = "Annotations by which the ServiceAccounts of servers and backups are somebody in the cloud."
  value       = var.servers ? { "azure.workload.identity/client-id" = azurerm_user_assigned_identity.servers[0].client_id } : {}
}

output "pod_labels" {
  description = "Labels that the same needs of their pods."
  value       = var.servers ? { "azure.workload.identity/use" = "true" } : {}
}

output "backup_destination" {
  description = "Where backups go."
  value       = var.servers ? "azblob://${azurerm_storage_account.kept[0].name}/${azurerm_storage_container.kept[0].name}/federation" : null
}

output "metadata_credentials" {
  description = "Whether pods get the cloud's credentials from its metadata service."
  value       = false
}

output "root_key" {
  description = "The commands that store the root key (`save`), to run once after the servers have started, and that print it (`read`), to rebuild a lost hub. The key passes through no state, file or argument."
  value = var.servers ? {
    save = "kubectl -n sealane-system get secret sealane-federation -o jsonpath='{.data}' | az keyvault secret set --vault-name=${azurerm_key_vault.kept[0].name} --name=${var.name}-root-key --file=/dev/stdin --output=none"
    read = "az keyvault secret show --vault-name=${azurerm_key_vault.kept[0].name} --name=${var.name}-root-key --query=value --output=tsv"
  } : null
}

output "oidc_issuer" {
  description = "Who signs the tokens of the cluster's ServiceAccounts."
  value       = var.oidc_issuer
}

output "dns" {
  description = "How the cluster's DNS server learns the names of `clusterset.local`, for the module `cluster-join`."
  value = {
    multicluster = false
    config_map = {
      name   = "coredns-custom"
      key    = "sealane.server"
      format = "corefile"
      text   = ""
    }
    load_balancer = null
  }
}

output "kept" {
  description = "What `../destroy` leaves in the cloud."
  value = var.servers && !var.delete_data ? [
    "Storage account ${azurerm_storage_account.kept[0].name}: backups",
    "Key vault ${azurerm_key_vault.kept[0].name}: the federation's root key",
  ] : []
}
