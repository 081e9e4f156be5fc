variable "name" {
  description = "The cluster's name in the federation. It cannot be changed later."
  type        = string

  validation {
    condition     = can(regex("^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$", var.name))
    error_message = "name is a DNS label such as east: up to 63 lower-case letters, digits and hyphens."
  }
}

variable "federation" {
  description = "Which federation the cluster joins, as `describe_command` of the module `federation` prints it: `jsondecode(file(\"federation.json\"))`."
  type = object({
    federation = string
    root       = string
    servers    = list(string)
  })

  validation {
    condition     = can(regex("^[0-9a-f]{32}$", var.federation.federation)) && can(regex("^[0-9a-f]{64}$", var.federation.root))
    error_message = "federation has the federation's id (32 hexadecimal digits) and the SHA-256 of its root certificate (64). Save what describe_command of the module federation prints, and read that file."
  }
  validation {
    condition     = length(var.federation.servers) > 0 && alltrue([for server in var.federation.servers : can(regex("^[^:/ ]+:[0-9]+$|^\\[[0-9a-f:]+\\]:[0-9]+$", server))])
    error_message = "federation.servers are addresses such as 0.sealane.example.org:7443, at least one."
  }
}

variable "cloud" {
  description = "What the module of the cluster's cloud says: give the whole module, such as `module.east`. On another cluster, state the load balancer and the issuer yourself."
  type = object({
    gateway_load_balancer = object({
      class               = optional(string)
      annotations         = optional(map(string), {})
      source_ranges       = list(string)
      proxy_protocol_from = optional(list(string), [])
      health_checks_from  = optional(list(string), [])
      namespace_labels    = optional(map(string), {})
      ingress_annotations = optional(map(string), {})
      linger_seconds      = optional(number)
    })
    preflight_checks = optional(set(string), [])
    oidc_issuer      = optional(string)
    dns = optional(object({
      multicluster = optional(bool, false)
      config_map = optional(object({
        name   = string
        key    = string
        format = string
        text   = optional(string, "")
      }))
      load_balancer = optional(object({
        ip            = string
        annotations   = map(string)
        source_ranges = list(string)
      }))
    }), {})
  })

  validation {
    condition     = length(var.cloud.gateway_load_balancer.source_ranges) > 0
    error_message = "cloud.gateway_load_balancer.source_ranges is empty, which would let everybody in: state from where the other clusters call."
  }
  validation {
    condition = alltrue([
      for range in var.cloud.gateway_load_balancer.source_ranges :
      try(cidrsubnet(range, 0, 0) == range && tonumber(split("/", range)[1]) >= (strcontains(range, ":") ? 32 : 8), false)
    ])
    error_message = "cloud.gateway_load_balancer.source_ranges are networks such as 203.0.113.0/24, none wider than /8 (IPv6: /32)."
  }
  validation {
    condition     = contains(["corefile", "stub-domains"], try(var.cloud.dns.config_map.format, "corefile"))
    error_message = "cloud.dns.config_map.format is corefile or stub-domains."
  }
}

variable "jwks" {
  description = "The public keys of the cluster's API server (`kubectl get --raw /openid/v1/jwks`), where the servers cannot fetch them from the cloud."
  type        = string
  default     = null

  validation {
    condition     = var.jwks == null || try(length(jsondecode(var.jwks).keys) > 0, false)
    error_message = "jwks is what `kubectl get --raw /openid/v1/jwks` prints: JSON with keys."
  }
  validation {
    condition     = var.jwks != null || can(regex("^https://[^ ]+$", var.cloud.oidc_issuer))
    error_message = "Neither jwks nor an issuer in cloud.oidc_issuer is given: the servers could not verify the cluster's tokens."
  }
}

variable "exports" {
  description = "The namespaces from which the cluster may export services: names, or patterns such as `shop-*`. By default all but `kube-*` and `sealane-system`. They are fixed when the cluster joins."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for pattern in var.exports : can(regex("^[-a-z0-9*]{1,63}$", pattern))])
    error_message = "exports are names of namespaces, or patterns such as shop-*."
  }
}

variable "imports" {
  description = "The namespaces into which the cluster may import services, in the same form. By default all."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for pattern in var.imports : can(regex("^[-a-z0-9*]{1,63}$", pattern))])
    error_message = "imports are names of namespaces, or patterns such as shop-*."
  }
}

variable "identities" {
  description = "The namespaces whose identities other clusters accept from this cluster, in the same form. By default all. They are fixed when the cluster joins."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for pattern in var.identities : can(regex("^[-a-z0-9*]{1,63}$", pattern))])
    error_message = "identities are names of namespaces, or patterns such as shop-*."
  }
}

variable "drained" {
  description = "`true` lets the cluster join drained, so that calls go to other exporters. Changing the value later drains or undrains the cluster."
  type        = bool
  default     = false
}

variable "removed" {
  description = "`true` takes the cluster out of the federation: the others drop its services, and its agent cleans up. Apply this before you destroy the module. Without it, the cluster stays a member that does not answer."
  type        = bool
  default     = false
}

variable "network" {
  description = "Clusters with the same network name call each other's pods directly. By default the cluster is a network of its own, and others reach it through its gateways."
  type        = string
  default     = ""

  validation {
    condition     = can(regex("^([a-z0-9]([-a-z0-9_.]{0,61}[a-z0-9])?)?$", var.network))
    error_message = "network is a name of up to 63 lower-case letters, digits, hyphens, dots and underscores."
  }
}

variable "gateways" {
  description = "How many gateways there are. 0 for none, in a flat network."
  type        = number
  default     = 2

  validation {
    condition     = var.gateways >= 0 && var.gateways <= 100 && floor(var.gateways) == var.gateways
    error_message = "gateways is from 0 to 100."
  }
  validation {
    condition     = var.gateways > 0 || var.network != ""
    error_message = "Without gateways, nobody reaches the cluster: state the network that it shares with others."
  }
}

variable "install_crds" {
  description = "`false` on the hub, where the module `federation` or `sealane federation install` installed the CRDs."
  type        = bool
  default     = true
}

variable "sidecars" {
  description = "Whether pods with the label `sealane.dev/mesh` or `sealane.dev/inject` get a sidecar."
  type        = bool
  default     = false
}

variable "node_proxy" {
  description = "Whether to install the node proxy, a privileged DaemonSet that meshes the pods with the label `sealane.dev/mesh: node`. It also turns `sidecars` on."
  type        = bool
  default     = false
}

variable "ingress_namespaces" {
  description = "The namespaces in which Gateways of the class `sealane` run, or only `*` for all. The agent may read Secrets and create Deployments there. The namespaces and the CRDs of Gateway API must exist first."
  type        = list(string)
  default     = []
}

variable "node_local_dns" {
  description = "Whether the nodes run NodeLocal DNSCache, which asks the cluster's DNS server only for the cluster's own names. It then gets a stub domain for `clusterset.local`. Not needed on GKE."
  type        = bool
  default     = false
}

variable "image" {
  description = "Where the image is, if not where the charts say. A digest goes before the tag."
  type = object({
    registry     = optional(string, "")
    repository   = optional(string, "")
    tag          = optional(string, "")
    digest       = optional(string, "")
    pull_secrets = optional(list(string), [])
  })
  default = {}

  validation {
    condition     = can(regex("^(sha256:[0-9a-f]{64})?$", var.image.digest))
    error_message = "image.digest is sha256: and 64 hexadecimal digits."
  }
}

variable "charts" {
  description = "The repository of the charts and their version. By default the charts beside this module, which always fit it."
  type = object({
    repository = string
    version    = string
  })
  default = null

  validation {
    condition     = var.charts == null || can(regex("^[0-9]+\\.[0-9]+\\.[0-9]+([-+][-+.0-9A-Za-z]+)?$", var.charts.version))
    error_message = "charts.version is one version, such as 0.5.0, and no range: what is installed must not change by itself."
  }
}

variable "values" {
  description = "More values for the chart, each a YAML text as `file()` or `yamlencode()` gives it. Later ones go before earlier ones."
  type        = list(string)
  default     = []
}
