mock_provider "aws" {
  mock_data "aws_eks_addon_version" {
    defaults = { version = "v1.12.4-eksbuild.1" }
  }
  mock_data "aws_vpc" {
    defaults = { cidr_block = "10.1.0.0/16" }
  }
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
}
mock_provider "azurerm" {}
mock_provider "google" {}
mock_provider "helm" {
  alias = "aws"
}
mock_provider "helm" {
  alias = "google"
}
mock_provider "helm" {
  alias = "azure"
}
mock_provider "kubernetes" {
  alias = "aws"

  # The AWS Load Balancer Controller.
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
mock_provider "kubernetes" {
  alias = "google"
}
mock_provider "kubernetes" {
  alias = "azure"
}

run "refuses_to_go_on_without_the_file" {
  command         = plan
  expect_failures = [var.join]
}

run "first_the_hub" {
  command = plan

  variables {
    join = false
  }
  assert {
    condition     = length(module.join_aws) + length(module.join_google) + length(module.join_azure) == 0 && length(output.kept) == 6
    error_message = "Clusters join once the federation is described."
  }
}

run "then_all_clusters_join" {
  command = plan

  variables {
    federation_file = "tests/federation.json"
  }
  assert {
    condition     = [for join in concat(module.join_aws, module.join_azure, module.join_google) : join.name] == ["aws", "azure", "google"]
    error_message = "All clusters join."
  }
  assert {
    condition     = module.aws.dns.multicluster && module.google.dns.config_map != null && module.azure.dns.config_map != null
    error_message = "The pods of all clusters find the names of clusterset.local."
  }
}
