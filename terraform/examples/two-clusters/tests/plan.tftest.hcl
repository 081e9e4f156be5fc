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
mock_provider "helm" {
  alias = "east"
}
mock_provider "helm" {
  alias = "west"
}
mock_provider "kubernetes" {
  alias = "east"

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
  alias = "west"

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
    condition     = length(module.join_east) + length(module.join_west) == 0 && length(output.kept) == 6
    error_message = "Clusters join once the federation is described."
  }
}

run "then_both_clusters_join" {
  command = plan

  variables {
    federation_file = "tests/federation.json"
  }
  assert {
    condition     = module.join_east[0].name == "east" && module.join_west[0].name == "west"
    error_message = "Both clusters join."
  }
  assert {
    condition     = module.east.dns.multicluster && module.west.dns.multicluster
    error_message = "The pods of both clusters find the names of clusterset.local."
  }
}

run "the_nodes_of_auto_mode_get_a_corefile" {
  command = plan

  variables {
    federation_file = "tests/federation.json"
    clusters = { for name in ["east", "west"] : name => {
      name = name, context = name, manage_coredns = false, auto_mode_corefile = { config_map = "auto-dns", corefile = ".:53 {\n}" }
    } }
  }
  assert {
    condition     = module.east.dns.config_map.key == "Corefile" && module.west.dns.config_map.name == "auto-dns"
    error_message = "The pods of both clusters find the names of clusterset.local."
  }
}

run "refuses_a_third_cluster" {
  command = plan

  variables {
    join     = false
    clusters = { for name in ["east", "north", "west"] : name => { name = name, context = name, manage_coredns = true } }
  }
  expect_failures = [var.clusters]
}

run "a_lost_hub_is_rebuilt" {
  command = plan
  variables {
    federation_file = "tests/federation.json"
    restore         = true
    root_key        = "{\"root.key\": \"a2V5\"}"
  }
  assert {
    condition     = strcontains(output.save_root_key, "aws secretsmanager")
    error_message = "The stored key opens the same federation."
  }
}
