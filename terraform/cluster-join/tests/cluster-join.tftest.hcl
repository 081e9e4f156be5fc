mock_provider "helm" {}
mock_provider "helm" {
  alias = "hub"
}
mock_provider "kubernetes" {
  mock_resource "kubernetes_service_v1" {
    defaults = {
      status = [{ load_balancer = [{ ingress = [{ hostname = "", ip = "203.0.113.9", ip_mode = "VIP" }] }] }]
    }
  }
}

variables {
  name = "east"
  federation = {
    federation = "0123456789abcdef0123456789abcdef"
    root       = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
    servers    = ["0.sealane.example.org:7443"]
  }
  cloud = {
    gateway_load_balancer = {
      class               = "eks.amazonaws.com/nlb"
      annotations         = { internal = "true" }
      source_ranges       = ["10.0.0.0/8"]
      proxy_protocol_from = ["10.1.0.0/16"]
      health_checks_from  = ["10.1.0.0/16"]
    }
    oidc_issuer = "https://issuer.example.org/east"
  }
}

run "joins_without_a_secret" {
  assert {
    condition = yamldecode(helm_release.admission.values[0]) == {
      name = "east"
      spec = {
        issuer  = "https://issuer.example.org/east"
        subject = "system:serviceaccount:sealane-system:sealane-agent"
        exports = []
        imports = []
        removed = false
      }
    }
    error_message = "The servers get an Admission with the cluster's issuer."
  }
  assert {
    condition = yamldecode(helm_release.cluster.values[0]).join == {
      method     = "serviceAccount"
      cluster    = "east"
      federation = "0123456789abcdef0123456789abcdef"
      root       = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
      servers    = ["0.sealane.example.org:7443"]
    }
    error_message = "The agent joins by tokens of its ServiceAccount."
  }
  assert {
    condition = (
      yamldecode(helm_release.cluster.values[0]).cluster.gatewayAddresses == ["203.0.113.9:15443"]
      && output.gateways == ["203.0.113.9:15443"]
    )
    error_message = "Others are told the load balancer's address."
  }
  assert {
    condition = (
      kubernetes_service_v1.gateway[0].spec[0].load_balancer_source_ranges == toset(["10.0.0.0/8"])
      && kubernetes_service_v1.gateway[0].spec[0].load_balancer_class == "eks.amazonaws.com/nlb"
      && [for port in kubernetes_service_v1.gateway[0].spec[0].port : port.port] == [15443]
    )
    error_message = "The load balancer opens port 15443 to the members alone."
  }
  assert {
    condition = yamldecode(helm_release.cluster.values[0]).networkPolicy == {
      healthChecksFrom = [{ ipBlock = { cidr = "10.1.0.0/16" } }]
    }
    error_message = "Health checks reach the gateways, whoever may read metrics."
  }
  assert {
    condition     = length(kubernetes_config_map_v1_data.dns) + length(kubernetes_service_v1.dns_balancer) + length(kubernetes_config_map_v1.node_local) == 0
    error_message = "Without `dns`, the cluster's DNS server stays as it is."
  }
}

run "leaves_when_it_is_told_to" {
  command = plan
  variables {
    removed = true
    jwks    = "{\"keys\": [{\"kid\": \"1\"}]}"
  }
  assert {
    condition     = yamldecode(helm_release.admission.values[0]).spec.removed && yamldecode(helm_release.admission.values[0]).spec.jwks == var.jwks
    error_message = "The Admission says that the cluster is removed."
  }
}

run "the_node_proxy_turns_the_webhook_on" {
  variables {
    node_proxy = true
  }
  assert {
    condition     = yamldecode(helm_release.cluster.values[0]).injection.enabled && yamldecode(helm_release.cluster.values[1]).nodeProxy.enabled
    error_message = "The chart installs the node proxy, and the webhook that it needs."
  }
}

run "ingress_namespaces_reach_the_chart" {
  variables {
    ingress_namespaces = ["blog", "shop"]
  }
  assert {
    condition     = yamldecode(helm_release.cluster.values[1]).ingress.namespaces == ["blog", "shop"]
    error_message = "The chart gets the namespaces of Gateways."
  }
}

run "coredns_forwards_to_the_agents" {
  variables {
    cloud = {
      gateway_load_balancer = { source_ranges = ["10.0.0.0/8"] }
      oidc_issuer           = "https://issuer.example.org/east"
      dns                   = { config_map = { name = "coredns-custom", key = "sealane.server", format = "corefile" } }
    }
  }
  assert {
    condition     = kubernetes_config_map_v1_data.dns[0].data["sealane.server"] == "clusterset.local:53 {\n    errors\n    forward . ${kubernetes_service_v1.dns[0].spec[0].cluster_ip}\n}\n"
    error_message = "CoreDNS gets a block for clusterset.local."
  }
}

run "a_whole_corefile_stays" {
  variables {
    cloud = {
      gateway_load_balancer = { source_ranges = ["10.0.0.0/8"] }
      oidc_issuer           = "https://issuer.example.org/east"
      dns                   = { config_map = { name = "auto-dns", key = "Corefile", format = "corefile", text = ".:53 {\n}\n" } }
    }
  }
  assert {
    condition = yamldecode(helm_release.corefile[0].values[0]) == {
      name     = "auto-dns"
      key      = "Corefile"
      corefile = ".:53 {\n}\nclusterset.local:53 {\n    errors\n    forward . ${kubernetes_service_v1.dns[0].spec[0].cluster_ip}\n}\n"
    }
    error_message = "The Corefile has a block for clusterset.local after what it has to keep."
  }
  assert {
    condition     = length(kubernetes_config_map_v1_data.dns) == 0 && length(output.kept) == 3
    error_message = "A destroy leaves the Corefile."
  }
}

run "caches_on_the_nodes_get_a_stub_domain" {
  variables {
    node_local_dns = true
  }
  assert {
    condition = (
      kubernetes_config_map_v1.node_local[0].metadata[0].name == "kube-dns"
      && jsondecode(kubernetes_config_map_v1.node_local[0].data.stubDomains) == { "clusterset.local" = [kubernetes_service_v1.dns[0].spec[0].cluster_ip] }
    )
    error_message = "NodeLocal DNSCache asks the agents for names of clusterset.local."
  }
}

run "kube_dns_gets_a_stub_domain" {
  variables {
    node_local_dns = true
    cloud = {
      gateway_load_balancer = { source_ranges = ["10.0.0.0/8"] }
      oidc_issuer           = "https://issuer.example.org/east"
      dns                   = { config_map = { name = "kube-dns", key = "stubDomains", format = "stub-domains" } }
    }
  }
  assert {
    condition     = jsondecode(kubernetes_config_map_v1_data.dns[0].data["stubDomains"]) == { "clusterset.local" = [kubernetes_service_v1.dns[0].spec[0].cluster_ip] }
    error_message = "kube-dns asks the agents for names of clusterset.local."
  }
  assert {
    condition     = length(kubernetes_config_map_v1.node_local) == 0
    error_message = "The caches on the nodes read the same ConfigMap."
  }
}

run "cloud_dns_asks_through_a_load_balancer" {
  command = plan
  variables {
    cloud = {
      gateway_load_balancer = { source_ranges = ["10.0.0.0/8"] }
      oidc_issuer           = "https://issuer.example.org/east"
      dns                   = { load_balancer = { ip = "10.1.0.53", annotations = {}, source_ranges = ["35.199.192.0/19"] } }
    }
  }
  assert {
    condition = [for service in kubernetes_service_v1.dns_balancer : "${service.spec[0].load_balancer_ip}/${service.spec[0].port[0].protocol}"] == [
      "10.1.0.53/TCP", "10.1.0.53/UDP"
    ]
    error_message = "Both protocols share the reserved address."
  }
}

run "refuses_aks_automatic" {
  command = plan
  variables {
    cloud = {
      gateway_load_balancer = { source_ranges = ["10.0.0.0/8"] }
      oidc_issuer           = "https://issuer.example.org/east"
      preflight_checks      = ["aks-automatic"]
    }
  }
  override_data {
    target = data.kubernetes_resources.aks_automatic
    values = { objects = [{ kind = "ValidatingAdmissionPolicy" }] }
  }
  expect_failures = [data.kubernetes_resources.aks_automatic]
}

run "joins_drained_with_an_identity_grant" {
  command = plan
  variables {
    identities = ["shop"]
    drained    = true
  }
  assert {
    condition     = yamldecode(helm_release.admission.values[0]).spec.identities == ["shop"] && yamldecode(helm_release.admission.values[0]).spec.drained
    error_message = "The Admission has the identity grant and the drain."
  }
}

run "refuses_bad_values" {
  command = plan
  variables {
    name       = "East"
    federation = { federation = "acme", root = "", servers = ["0.sealane.example.org:7443"] }
    exports    = ["shop/*"]
    imports    = [""]
    identities = ["Shop"]
    network    = "Flat"
    jwks       = "{}"
    image      = { digest = "latest" }
    charts     = { repository = "oci://registry.example.org", version = ">= 0" }
  }
  expect_failures = [
    var.name, var.federation, var.exports, var.imports, var.identities, var.network, var.jwks, var.image, var.charts,
  ]
}

run "refuses_servers_without_a_port" {
  command = plan
  variables {
    federation = {
      federation = "0123456789abcdef0123456789abcdef"
      root       = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
      servers    = ["sealane.example.org"]
    }
  }
  expect_failures = [var.federation]
}

run "refuses_too_many_gateways" {
  command = plan
  variables {
    gateways = 101
  }
  expect_failures = [var.gateways]
}

run "refuses_a_cluster_that_nobody_reaches" {
  command = plan
  variables {
    gateways = 0
  }
  expect_failures = [var.gateways]
}

run "refuses_a_cluster_whose_tokens_nobody_can_verify" {
  command = plan
  variables {
    cloud = { gateway_load_balancer = { source_ranges = ["10.0.0.0/8"] } }
  }
  expect_failures = [var.jwks]
}

run "refuses_to_let_everybody_in" {
  command = plan
  variables {
    cloud = { gateway_load_balancer = { source_ranges = [] }, oidc_issuer = "https://issuer.example.org/east" }
  }
  expect_failures = [var.cloud]
}

run "refuses_a_wide_network" {
  command = plan
  variables {
    cloud = { gateway_load_balancer = { source_ranges = ["2000::/31"] }, oidc_issuer = "https://issuer.example.org/east" }
  }
  expect_failures = [var.cloud]
}

run "refuses_an_unknown_format" {
  command = plan
  variables {
    cloud = {
      gateway_load_balancer = { source_ranges = ["10.0.0.0/8"] }
      oidc_issuer           = "https://issuer.example.org/east"
      dns                   = { config_map = { name = "dns", key = "zones", format = "zonefile" } }
    }
  }
  expect_failures = [var.cloud]
}
