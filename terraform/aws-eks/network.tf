# Who may reach the load balancers, and what these may reach.

locals {
  # Pods often have addresses of a network that was added to the VPC later.
  ipv4_networks = distinct(concat([data.aws_vpc.this.cidr_block], data.aws_vpc.this.cidr_block_associations[*].cidr_block))
  ipv6_networks = local.ipv6 ? distinct(compact(concat([data.aws_vpc.this.ipv6_cidr_block], data.aws_vpc.this.ipv6_cidr_block_associations[*].ipv6_cidr_block))) : []
  # A load balancer connects to its targets in the pods' address family, whichever family the caller uses.
  target_networks = local.ipv6 ? local.ipv6_networks : local.ipv4_networks
  # What callers use, and where health checks go: to the gateway's readiness, and to the servers' status port.
  ports = merge(
    { gateway = { called = 15443, checked = 15100 } },
    var.servers ? { server = { called = 7443, checked = 7444 } } : {},
  )
  # Servers also call each other so, and the cluster's own agent calls them.
  sources_of = {
    gateway = local.sources
    server  = distinct(concat(local.sources, local.ipv4_networks, local.ipv6_networks))
  }
  callers = merge([for name in keys(local.ports) : {
    for source in local.sources_of[name] : "${name} ${source}" => { to = name, from = source }
  }]...)
  targets = { for target in setproduct(keys(local.ports), ["called", "checked"], local.target_networks) : join(" ", target) => {
    to = target[0], port = local.ports[target[0]][target[1]], network = target[2]
  } }

  readiness_gate_labels = { "${local.auto_mode ? "eks.amazonaws.com" : "elbv2.k8s.aws"}/pod-readiness-gate-inject" = "enabled" }

  annotations = { for name, port in local.ports : name => merge(
    local.auto_mode ? {} : { "service.beta.kubernetes.io/aws-load-balancer-type" = "external" },
    local.ipv6 ? { "service.beta.kubernetes.io/aws-load-balancer-ip-address-type" = "dualstack" } : {},
    {
      "service.beta.kubernetes.io/aws-load-balancer-nlb-target-type"                        = "ip"
      "service.beta.kubernetes.io/aws-load-balancer-scheme"                                 = var.public ? "internet-facing" : "internal"
      "service.beta.kubernetes.io/aws-load-balancer-security-groups"                        = aws_security_group.load_balancer[name].id
      "service.beta.kubernetes.io/aws-load-balancer-manage-backend-security-group-rules"    = "true"
      "service.beta.kubernetes.io/aws-load-balancer-attributes"                             = "load_balancing.cross_zone.enabled=true"
      "service.beta.kubernetes.io/aws-load-balancer-listener-attributes.TCP-${port.called}" = "tcp.idle_timeout.seconds=350"
      "service.beta.kubernetes.io/aws-load-balancer-healthcheck-port"                       = tostring(port.checked)
    },
    # Servers take no PROXY protocol. They speak TLS 1.3 alone, so a health check only connects to them.
    name == "gateway" ? {
      "service.beta.kubernetes.io/aws-load-balancer-target-group-attributes" = "preserve_client_ip.enabled=false,proxy_protocol_v2.enabled=true"
      "service.beta.kubernetes.io/aws-load-balancer-healthcheck-protocol"    = "http"
      "service.beta.kubernetes.io/aws-load-balancer-healthcheck-path"        = "/readyz"
      } : {
      "service.beta.kubernetes.io/aws-load-balancer-target-group-attributes" = "preserve_client_ip.enabled=false"
      "service.beta.kubernetes.io/aws-load-balancer-healthcheck-protocol"    = "tcp"
    },
  ) }
}

data "aws_vpc" "this" {
  id = local.network.vpc_id
}

resource "aws_security_group" "load_balancer" {
  for_each = local.ports

  name_prefix = "${var.name}-${each.key}-"
  description = "Load balancers of Sealane: ${each.key}"
  vpc_id      = local.network.vpc_id
  tags        = var.tags

  lifecycle {
    create_before_destroy = true
  }
}

resource "aws_vpc_security_group_ingress_rule" "caller" {
  for_each = local.callers

  security_group_id = aws_security_group.load_balancer[each.value.to].id
  description       = "Clusters of the federation"
  ip_protocol       = "tcp"
  from_port         = local.ports[each.value.to].called
  to_port           = local.ports[each.value.to].called
  cidr_ipv4         = strcontains(each.value.from, ":") ? null : each.value.from
  cidr_ipv6         = strcontains(each.value.from, ":") ? each.value.from : null
  tags              = var.tags
}

resource "aws_vpc_security_group_egress_rule" "target" {
  for_each = local.targets

  security_group_id = aws_security_group.load_balancer[each.value.to].id
  description       = "Pods of Sealane"
  ip_protocol       = "tcp"
  from_port         = each.value.port
  to_port           = each.value.port
  cidr_ipv4         = local.ipv6 ? null : each.value.network
  cidr_ipv6         = local.ipv6 ? each.value.network : null
  tags              = var.tags
}

resource "aws_vpc_security_group_ingress_rule" "webhook" {
  for_each = var.node_security_group_ids

  security_group_id            = each.value
  description                  = "From the API server to the webhook of Sealane"
  ip_protocol                  = "tcp"
  from_port                    = 7452
  to_port                      = 7452
  referenced_security_group_id = local.network.cluster_security_group_id
  tags                         = var.tags
}
