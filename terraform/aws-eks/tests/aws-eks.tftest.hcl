mock_provider "aws" {
  mock_data "aws_eks_cluster" {
    defaults = {
      compute_config = [{ enabled = false, node_pools = [], node_role_arn = "" }]
      identity       = [{ oidc = [{ issuer = "https://oidc.eks.eu-central-1.amazonaws.com/id/EAST" }] }]
      vpc_config = [{
        cluster_security_group_id = "sg-cluster"
        control_plane_egress_mode = ""
        endpoint_private_access   = true
        endpoint_public_access    = false
        public_access_cidrs       = []
        security_group_ids        = []
        subnet_ids                = []
        vpc_id                    = "vpc-east"
      }]
    }
  }
  mock_data "aws_eks_addon_version" {
    defaults = { version = "v1.12.4-eksbuild.1" }
  }
  mock_data "aws_vpc" {
    defaults = { cidr_block = "10.1.0.0/16" }
  }
  mock_data "aws_caller_identity" {
    defaults = { account_id = "123456789012" }
  }
  mock_data "aws_iam_openid_connect_provider" {
    defaults = { arn = "arn:aws:iam::123456789012:oidc-provider/east" }
  }
  mock_resource "aws_s3_bucket" {
    defaults = { arn = "arn:aws:s3:::backups" }
  }
}
mock_provider "kubernetes" {
  mock_data "kubernetes_service_v1" {
    defaults = {
      spec = [{
        allocate_load_balancer_node_ports = true
        cluster_ip                        = "10.100.0.9"
        cluster_ips                       = ["10.100.0.9"]
        external_ips                      = []
        external_name                     = ""
        external_traffic_policy           = ""
        health_check_node_port            = 0
        internal_traffic_policy           = "Cluster"
        ip_families                       = ["IPv4"]
        ip_family_policy                  = "SingleStack"
        load_balancer_class               = ""
        load_balancer_ip                  = ""
        load_balancer_source_ranges       = []
        port                              = []
        publish_not_ready_addresses       = false
        selector                          = {}
        session_affinity                  = "None"
        session_affinity_config           = []
        type                              = "ClusterIP"
      }]
    }
  }
}

variables {
  cluster_name = "east"
  members      = { east = ["10.1.0.0/16"], west = ["10.2.0.0/16", "fd00:2::/48"] }
}

run "a_member_lets_others_reach_its_gateway_alone" {
  assert {
    condition = toset([for rule in aws_vpc_security_group_ingress_rule.caller : "${coalesce(rule.cidr_ipv4, rule.cidr_ipv6)} ${rule.from_port}-${rule.to_port}"]) == toset([
      "10.1.0.0/16 15443-15443", "10.2.0.0/16 15443-15443", "fd00:2::/48 15443-15443"
    ])
    error_message = "Only members come in, and only to the gateway's port."
  }
  assert {
    condition = alltrue([for name, value in {
      type                            = "external"
      nlb-target-type                 = "ip"
      scheme                          = "internal"
      attributes                      = "load_balancing.cross_zone.enabled=true"
      target-group-attributes         = "preserve_client_ip.enabled=false,proxy_protocol_v2.enabled=true"
      "listener-attributes.TCP-15443" = "tcp.idle_timeout.seconds=350"
      healthcheck-port                = "15100"
      healthcheck-path                = "/readyz"
    } : output.gateway_load_balancer.annotations["service.beta.kubernetes.io/aws-load-balancer-${name}"] == value])
    error_message = "An internal NLB that tells the caller's address, and asks whether the gateway is ready."
  }
  assert {
    condition     = output.gateway_load_balancer.class == null && output.gateway_load_balancer.proxy_protocol_from == tolist(["10.1.0.0/16"])
    error_message = "The gateway takes PROXY headers from the load balancer's network."
  }
  assert {
    condition = alltrue([for name, value in {
      scheme                  = "internal"
      nlb-target-type         = "ip"
      target-group-attributes = "preserve_client_ip.enabled=true"
      healthcheck-port        = ""
    } : lookup(output.gateway_load_balancer.ingress_annotations, "service.beta.kubernetes.io/aws-load-balancer-${name}", "") == value])
    error_message = "A Gateway gets the same kind of load balancer, but no PROXY header and its own health check."
  }
  assert {
    condition = (
      output.gateway_load_balancer.namespace_labels == { "elbv2.k8s.aws/pod-readiness-gate-inject" = "enabled" }
      && output.server_load_balancer.namespace_labels == output.gateway_load_balancer.namespace_labels
    )
    error_message = "Pods get the controller's readiness gate."
  }
  assert {
    condition     = length(aws_s3_bucket.kept) + length(aws_iam_role.servers) + length(output.kept) == 0 && output.root_key == null && output.backup_destination == null
    error_message = "A member has no bucket, key or identity."
  }
}

run "a_hub_has_a_bucket_a_place_for_the_key_and_an_identity" {
  variables {
    servers = true
  }
  assert {
    condition = toset([for rule in aws_vpc_security_group_ingress_rule.caller : coalesce(rule.cidr_ipv4, rule.cidr_ipv6) if rule.from_port == 7443]) == toset([
      "10.1.0.0/16", "10.2.0.0/16", "fd00:2::/48"
    ])
    error_message = "Members also reach the servers, and so does the cluster's own network."
  }
  assert {
    condition     = output.backup_destination == "s3://sealane-backups-123456789012/federation"
    error_message = "Backups have a folder of their own."
  }
  assert {
    condition     = alltrue([for key in ["block_public_acls", "block_public_policy", "ignore_public_acls", "restrict_public_buckets"] : aws_s3_bucket_public_access_block.kept[0][key]])
    error_message = "The bucket is not public."
  }
  assert {
    condition     = !aws_s3_bucket.kept[0].force_destroy && aws_secretsmanager_secret.kept[0].recovery_window_in_days == 30
    error_message = "Nobody deletes data by accident."
  }
  assert {
    condition = toset(flatten([for statement in jsondecode(aws_iam_role_policy.backups[0].policy).Statement : statement.Action])) == toset([
      "s3:ListBucket", "s3:AbortMultipartUpload", "s3:DeleteObject", "s3:GetObject", "s3:PutObject"
    ])
    error_message = "The servers may do with the bucket what backups need, and nothing else."
  }
  assert {
    condition = toset(flatten([for statement in jsondecode(aws_iam_role_policy.backups[0].policy).Statement : statement.Resource])) == toset([
      "arn:aws:s3:::backups", "arn:aws:s3:::backups/federation/*"
    ])
    error_message = "The servers reach no other bucket and no other folder."
  }
  assert {
    condition = jsondecode(aws_iam_role.servers[0].assume_role_policy).Statement[0].Condition.StringEquals == {
      "oidc.eks.eu-central-1.amazonaws.com/id/EAST:sub" = ["system:serviceaccount:sealane-system:sealane-backup", "system:serviceaccount:sealane-system:sealane-federation"]
      "oidc.eks.eu-central-1.amazonaws.com/id/EAST:aud" = "sts.amazonaws.com"
    }
    error_message = "Only the ServiceAccounts of servers and backups get the identity."
  }
  assert {
    condition     = strcontains(output.root_key.save, "--secret-string file:///dev/stdin") && length(output.kept) == 2
    error_message = "The key goes through a pipe."
  }
  assert {
    condition     = !terraform_data.kept[0].output
    error_message = "A destroy stops before it deletes the root key."
  }
}

# Also lets the next run do without servers.
run "data_may_be_deleted_once_it_was_said" {
  variables {
    servers     = true
    delete_data = true
  }
  assert {
    condition     = terraform_data.kept[0].output && aws_s3_bucket.kept[0].force_destroy && length(output.kept) == 0
    error_message = "A destroy may delete everything."
  }
}

run "public_load_balancers_let_in_the_same_members" {
  variables {
    public                  = true
    members                 = { east = ["203.0.113.7/32"] }
    node_security_group_ids = ["sg-nodes"]
  }
  assert {
    condition = (
      output.gateway_load_balancer.annotations["service.beta.kubernetes.io/aws-load-balancer-scheme"] == "internet-facing"
      && output.gateway_load_balancer.source_ranges == tolist(["203.0.113.7/32"])
    )
    error_message = "The load balancer is public for the members."
  }
  assert {
    condition = (
      aws_vpc_security_group_ingress_rule.webhook["sg-nodes"].from_port == 7452
      && aws_vpc_security_group_ingress_rule.webhook["sg-nodes"].referenced_security_group_id == "sg-cluster"
    )
    error_message = "The API server reaches the webhook."
  }
}

run "auto_mode_needs_no_controller" {
  variables {
    auto_mode_corefile = { config_map = "auto-dns", corefile = ".:53 {\n}" }
  }
  override_data {
    target = data.aws_eks_cluster.this
    values = {
      compute_config = [{ enabled = true, node_pools = [], node_role_arn = "" }]
      identity       = [{ oidc = [{ issuer = "https://oidc.eks.eu-central-1.amazonaws.com/id/EAST" }] }]
      vpc_config = [{
        cluster_security_group_id = "sg-cluster"
        control_plane_egress_mode = ""
        endpoint_private_access   = true
        endpoint_public_access    = false
        public_access_cidrs       = []
        security_group_ids        = []
        subnet_ids                = []
        vpc_id                    = "vpc-east"
      }]
    }
  }
  assert {
    condition = (
      output.gateway_load_balancer.class == "eks.amazonaws.com/nlb"
      && !contains(keys(output.gateway_load_balancer.annotations), "service.beta.kubernetes.io/aws-load-balancer-type")
      && length(data.kubernetes_service_v1.load_balancer_controller) == 0
    )
    error_message = "EKS itself makes the load balancer."
  }
  assert {
    condition     = output.gateway_load_balancer.namespace_labels == { "eks.amazonaws.com/pod-readiness-gate-inject" = "enabled" }
    error_message = "Auto Mode has its own label for the readiness gate."
  }
  assert {
    condition     = output.dns.config_map.name == "auto-dns"
    error_message = "The names get into the ConfigMap that the NodeClass is to name."
  }
}

run "refuses_auto_mode_with_the_add_on" {
  command = plan
  variables {
    manage_coredns = true
  }
  override_data {
    target = data.aws_eks_cluster.this
    values = {
      compute_config = [{ enabled = true, node_pools = [], node_role_arn = "" }]
      identity       = [{ oidc = [{ issuer = "https://oidc.eks.eu-central-1.amazonaws.com/id/EAST" }] }]
      vpc_config = [{
        cluster_security_group_id = "sg-cluster"
        control_plane_egress_mode = ""
        endpoint_private_access   = true
        endpoint_public_access    = false
        public_access_cidrs       = []
        security_group_ids        = []
        subnet_ids                = []
        vpc_id                    = "vpc-east"
      }]
    }
  }
  expect_failures = [data.kubernetes_config_map_v1.coredns]
}

run "an_ipv6_cluster_gets_dual_stack_load_balancers" {
  command = plan
  variables {
    servers = true
  }
  override_data {
    target = data.aws_eks_cluster.this
    values = {
      compute_config            = []
      identity                  = [{ oidc = [{ issuer = "https://oidc.eks.eu-central-1.amazonaws.com/id/EAST" }] }]
      kubernetes_network_config = [{ elastic_load_balancing = [], ip_family = "ipv6", service_ipv4_cidr = "", service_ipv6_cidr = "fd00:ec2::/108" }]
      vpc_config = [{
        cluster_security_group_id = "sg-cluster"
        control_plane_egress_mode = ""
        endpoint_private_access   = true
        endpoint_public_access    = false
        public_access_cidrs       = []
        security_group_ids        = []
        subnet_ids                = []
        vpc_id                    = "vpc-east"
      }]
    }
  }
  override_data {
    target = data.aws_vpc.this
    values = { cidr_block = "10.1.0.0/16", ipv6_cidr_block = "2001:db8:1::/56" }
  }
  assert {
    condition     = alltrue([for annotations in values(local.annotations) : annotations["service.beta.kubernetes.io/aws-load-balancer-ip-address-type"] == "dualstack"])
    error_message = "The controller accepts an IPv6 Service only with a dual-stack load balancer."
  }
  assert {
    condition = toset([for rule in aws_vpc_security_group_egress_rule.target : "${rule.cidr_ipv6} ${rule.from_port}" if rule.cidr_ipv4 == null]) == toset([
      for port in [15443, 15100, 7443, 7444] : "2001:db8:1::/56 ${port}"
    ])
    error_message = "Calls and health checks reach the pods over IPv6."
  }
  assert {
    condition = (
      output.gateway_load_balancer.proxy_protocol_from == tolist(["2001:db8:1::/56"])
      && output.gateway_load_balancer.health_checks_from == tolist(["2001:db8:1::/56"])
    )
    error_message = "Gateways accept the load balancer's IPv6 addresses."
  }
  assert {
    condition     = aws_vpc_security_group_ingress_rule.caller["server 2001:db8:1::/56"].cidr_ipv6 == "2001:db8:1::/56"
    error_message = "Servers reach each other over IPv6."
  }
}

run "a_new_add_on_is_pinned_and_keeps_the_corefile" {
  command = plan
  variables {
    manage_coredns = true
  }
  override_data {
    target = data.kubernetes_config_map_v1.coredns
    values = { data = { Corefile = ".:53 {\n    ready\n    forward . 10.9.0.2 # not clusterset.local\n}\n" } }
  }
  assert {
    condition     = aws_eks_addon.coredns[0].addon_version == "v1.12.4-eksbuild.1"
    error_message = "The add-on has the version that was checked."
  }
  assert {
    condition     = jsondecode(aws_eks_addon.coredns[0].configuration_values) == { corefile = ".:53 {\n    ready\n    forward . 10.9.0.2 # not clusterset.local\n}\nclusterset.local:53 {\n    errors\n    kubernetes clusterset.local {\n        multicluster clusterset.local\n    }\n}\n" }
    error_message = "The cluster's Corefile gets one more server block."
  }
}

run "refuses_to_create_an_old_add_on" {
  command = plan
  variables {
    manage_coredns = true
  }
  override_data {
    target = data.aws_eks_addon_version.coredns
    values = { version = "v1.11.4-eksbuild.24" }
  }
  expect_failures = [aws_eks_addon.coredns]
}

run "refuses_a_corefile_without_ready" {
  command = plan
  variables {
    manage_coredns = true
  }
  override_data {
    target = data.kubernetes_config_map_v1.coredns
    values = { data = { Corefile = ".:53 {\n    health\n}\n" } }
  }
  expect_failures = [aws_eks_addon.coredns]
}

run "an_existing_add_on_keeps_its_settings" {
  command = plan
  variables {
    manage_coredns       = true
    coredns_addon_exists = true
  }
  override_data {
    target = data.kubernetes_config_map_v1.coredns
    values = { data = { Corefile = ".:53 {\n    ready\n    forward . 10.9.0.2 # not clusterset.local\n}\n" } }
  }
  override_data {
    target = data.aws_eks_addon.coredns
    values = { addon_version = "v1.12.2-eksbuild.4", configuration_values = "replicaCount: 5\nautoScaling: {enabled: true}\n" }
  }
  assert {
    condition = jsondecode(aws_eks_addon.kept[0].configuration_values) == {
      replicaCount = 5
      autoScaling  = { enabled = true }
      corefile     = ".:53 {\n    ready\n    forward . 10.9.0.2 # not clusterset.local\n}\nclusterset.local:53 {\n    errors\n    kubernetes clusterset.local {\n        multicluster clusterset.local\n    }\n}\n"
    }
    error_message = "Only the server block is added."
  }
}

run "an_add_on_with_the_block_does_not_change" {
  command = plan
  variables {
    manage_coredns       = true
    coredns_addon_exists = true
  }
  override_data {
    target = data.aws_eks_addon.coredns
    values = { addon_version = "v1.13.0-eksbuild.1", configuration_values = "corefile: |\n  .:53 {\n  }\n  clusterset.local {\n  }\n" }
  }
  assert {
    condition     = aws_eks_addon.kept[0].configuration_values == data.aws_eks_addon.coredns[0].configuration_values
    error_message = "The zone gets no second server block."
  }
}

run "refuses_an_old_existing_add_on" {
  command = plan
  variables {
    manage_coredns       = true
    coredns_addon_exists = true
  }
  override_data {
    target = data.aws_eks_addon.coredns
    values = { addon_version = "v1.12.1-eksbuild.2", configuration_values = "" }
  }
  expect_failures = [data.aws_eks_addon.coredns]
}

run "refuses_a_cluster_with_only_fargate_nodes" {
  command = plan
  override_data {
    target = data.kubernetes_nodes.fargate
    values = { nodes = [{ metadata = [], spec = [], status = [] }] }
  }
  override_data {
    target = data.kubernetes_nodes.all
    values = { nodes = [{ metadata = [], spec = [], status = [] }] }
  }
  expect_failures = [data.kubernetes_nodes.all]
}

run "accepts_fargate_beside_ec2_nodes" {
  command = plan
  override_data {
    target = data.kubernetes_nodes.fargate
    values = { nodes = [{ metadata = [], spec = [], status = [] }] }
  }
  override_data {
    target = data.kubernetes_nodes.all
    values = { nodes = [{ metadata = [], spec = [], status = [] }, { metadata = [], spec = [], status = [] }] }
  }
  assert {
    condition     = length(data.kubernetes_nodes.all) == 1
    error_message = "The nodes were counted."
  }
}

run "refuses_a_cluster_without_a_controller" {
  command = plan
  override_data {
    target = data.kubernetes_service_v1.load_balancer_controller
    values = { spec = [] }
  }
  expect_failures = [data.kubernetes_service_v1.load_balancer_controller]
}

run "refuses_bad_values" {
  command = plan
  variables {
    cluster_name            = "arn:aws:eks:east"
    name                    = "Sealane"
    members                 = {}
    old_backup_days         = 0
    node_security_group_ids = ["nodes"]
    auto_mode_corefile      = { config_map = "auto-dns", corefile = "" }
  }
  expect_failures = [
    var.cluster_name, var.name, var.members, var.old_backup_days, var.node_security_group_ids, var.auto_mode_corefile,
  ]
}

run "refuses_the_whole_internet" {
  command = plan
  variables {
    public  = true
    members = { all = ["0.0.0.0/0"] }
  }
  expect_failures = [var.members]
}

run "refuses_a_wide_ipv6_network" {
  command = plan
  variables {
    members = { all = ["2000::/31"] }
  }
  expect_failures = [var.members]
}
