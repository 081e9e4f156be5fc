data "aws_eks_cluster" "this" {
  name = var.cluster_name
}

locals {
  auto_mode = try(data.aws_eks_cluster.this.compute_config[0].enabled, false) == true
  ipv6      = try(data.aws_eks_cluster.this.kubernetes_network_config[0].ip_family, "ipv4") == "ipv6"
  network   = data.aws_eks_cluster.this.vpc_config[0]
  issuer    = data.aws_eks_cluster.this.identity[0].oidc[0].issuer
  sources   = sort(distinct(flatten(values(var.members))))
}

# Without a controller, EKS makes a Classic Load Balancer, which can do none of what is asked of it here.
data "kubernetes_service_v1" "load_balancer_controller" {
  count = local.auto_mode ? 0 : 1

  metadata {
    name      = "aws-load-balancer-webhook-service"
    namespace = var.load_balancer_controller_namespace
  }

  lifecycle {
    postcondition {
      condition     = try(length(self.spec) > 0, false)
      error_message = "The cluster has no load balancers that Sealane can use. Install the AWS Load Balancer Controller (https://kubernetes-sigs.github.io/aws-load-balancer-controller), or turn on EKS Auto Mode. If the controller runs in another namespace than kube-system, state load_balancer_controller_namespace."
    }
  }
}

# Auto Mode starts EC2 nodes on demand, so it needs no check.
data "kubernetes_nodes" "fargate" {
  count = local.auto_mode || var.allow_fargate_only ? 0 : 1

  metadata {
    labels = { "eks.amazonaws.com/compute-type" = "fargate" }
  }
}

# Read only where there are Fargate nodes, because the result is stored in the state.
data "kubernetes_nodes" "all" {
  count = length(flatten(data.kubernetes_nodes.fargate[*].nodes)) > 0 ? 1 : 0

  lifecycle {
    postcondition {
      condition     = length(self.nodes) > length(data.kubernetes_nodes.fargate[0].nodes)
      error_message = "All nodes of this cluster are on Fargate, which is not supported: agents and servers need EBS volumes, and sidecars need NET_ADMIN to capture traffic. Add EC2 nodes, and let no Fargate profile select the namespace sealane-system. If an autoscaler such as Karpenter starts EC2 nodes on demand, set allow_fargate_only = true."
    }
  }
}
