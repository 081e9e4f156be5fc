output "server_load_balancer" {
  description = "How the servers' load balancers are made, for the module `federation`."
  value = {
    class            = local.auto_mode ? "eks.amazonaws.com/nlb" : null
    annotations      = lookup(local.annotations, "server", {})
    source_ranges    = local.sources_of.server
    namespace_labels = local.readiness_gate_labels
  }
}

output "gateway_load_balancer" {
  description = "How the gateways' load balancer is made, for the module `cluster-join`."
  value = {
    class               = local.auto_mode ? "eks.amazonaws.com/nlb" : null
    annotations         = local.annotations.gateway
    source_ranges       = local.sources
    proxy_protocol_from = local.target_networks
    health_checks_from  = local.target_networks
    namespace_labels    = local.readiness_gate_labels
    ingress_annotations = merge(
      { for key, value in local.annotations.gateway : key => value if can(regex("balancer-(type|ip-address-type|nlb-target-type|scheme|attributes)$", key)) },
      { "service.beta.kubernetes.io/aws-load-balancer-target-group-attributes" = "preserve_client_ip.enabled=true" },
    )
    # An NLB sends new connections to a deregistered target for about 2 minutes.
    linger_seconds = 150
  }
}

output "preflight_checks" {
  description = "The checks that the modules `federation` and `cluster-join` run in the cluster before they install."
  value       = []
}

output "service_account_annotations" {
  description = "Annotations by which the ServiceAccounts of servers and backups are somebody in the cloud."
  value       = var.servers ? { "eks.amazonaws.com/role-arn" = aws_iam_role.servers[0].arn } : {}
}

output "pod_labels" {
  description = "Labels that the same needs of their pods."
  value       = {}
}

output "backup_destination" {
  description = "Where backups go."
  value       = var.servers ? "s3://${aws_s3_bucket.kept[0].bucket}/federation" : null
}

output "metadata_credentials" {
  description = "Whether pods get the cloud's credentials from its metadata service."
  value       = false
}

output "root_key" {
  description = "The commands that store the root key (`save`), to run once after the servers have started, and that print it (`read`), to rebuild a lost hub. The key passes through no state, file or argument."
  value = var.servers ? {
    save = "kubectl -n sealane-system get secret sealane-federation -o jsonpath='{.data}' | aws secretsmanager put-secret-value --secret-id ${aws_secretsmanager_secret.kept[0].name} --secret-string file:///dev/stdin"
    read = "aws secretsmanager get-secret-value --secret-id ${aws_secretsmanager_secret.kept[0].name} --query SecretString --output text"
  } : null
}

output "oidc_issuer" {
  description = "Who signs the tokens of the cluster's ServiceAccounts."
  value       = local.issuer
}

output "dns" {
  description = "How the cluster's DNS server learns the names of `clusterset.local`, for the module `cluster-join`."
  value = {
    multicluster = var.manage_coredns
    config_map = var.auto_mode_corefile == null ? null : {
      name   = var.auto_mode_corefile.config_map
      key    = var.auto_mode_corefile.key
      format = "corefile"
      text   = var.auto_mode_corefile.corefile
    }
    load_balancer = null
  }
}

output "kept" {
  description = "What `../destroy` leaves in the cloud."
  value = concat(var.servers && !var.delete_data ? [
    "S3 bucket ${aws_s3_bucket.kept[0].bucket}: backups",
    "Secrets Manager ${aws_secretsmanager_secret.kept[0].name}: the federation's root key",
  ] : [], [for addon in aws_eks_addon.kept : "EKS add-on coredns of ${var.cluster_name}"])
}
