variable "cluster_name" {
  description = "The name of the EKS cluster. It must exist."
  type        = string

  validation {
    condition     = can(regex("^[0-9A-Za-z][-0-9A-Za-z_]{0,99}$", var.cluster_name))
    error_message = "cluster_name is the name that `aws eks list-clusters` shows."
  }
}

variable "name" {
  description = "How the names of what is made begin. Two federations in one account need two names."
  type        = string
  default     = "sealane"

  validation {
    condition     = can(regex("^[a-z][-a-z0-9]{0,18}[a-z0-9]$", var.name))
    error_message = "name has 2 to 20 lower-case letters, digits and hyphens, and begins with a letter."
  }
}

variable "members" {
  description = "From where each cluster of the federation calls the others: its egress addresses as networks, by its name. The one input that all clusters share."
  type        = map(list(string))

  validation {
    condition     = length(flatten(values(var.members))) > 0
    error_message = "members is empty: without networks, a load balancer would let everybody in."
  }
  validation {
    condition = alltrue([
      for range in flatten(values(var.members)) :
      try(cidrsubnet(range, 0, 0) == range && tonumber(split("/", range)[1]) >= (strcontains(range, ":") ? 32 : 8), false)
    ])
    error_message = "members has networks such as { east = [\"203.0.113.7/32\"] }: each begins with the network's first address, and none is wider than /8 (IPv6: /32)."
  }
}

variable "public" {
  description = "Whether the load balancers have public addresses. They let in `members` and nobody else, either way."
  type        = bool
  default     = false
}

variable "servers" {
  description = "Whether the federation's servers run in this cluster. They need a bucket, a place for the root key, and an identity."
  type        = bool
  default     = false
}

variable "delete_data" {
  description = "Whether a `destroy` may delete backups and the stored root key. Apply `true` first, then destroy."
  type        = bool
  default     = false
}

variable "old_backup_days" {
  description = "For how many days the bucket keeps backups that were deleted or overwritten."
  type        = number
  default     = 30

  validation {
    condition     = var.old_backup_days >= 1 && var.old_backup_days <= 365 && floor(var.old_backup_days) == var.old_backup_days
    error_message = "old_backup_days is from 1 to 365."
  }
}

variable "load_balancer_controller_namespace" {
  description = "Where the AWS Load Balancer Controller runs. EKS Auto Mode needs none."
  type        = string
  default     = "kube-system"
}

variable "allow_fargate_only" {
  description = "Whether to install although all current nodes are on Fargate. Set it if an autoscaler such as Karpenter starts EC2 nodes for Sealane's pods."
  type        = bool
  default     = false
}

variable "node_security_group_ids" {
  description = "The nodes' own security groups, if they have others than the cluster's: they then let the API server reach the webhook that adds sidecars."
  type        = set(string)
  default     = []

  validation {
    condition     = alltrue([for id in var.node_security_group_ids : startswith(id, "sg-")])
    error_message = "node_security_group_ids are ids such as sg-0123456789abcdef0."
  }
}

variable "manage_coredns" {
  description = "Whether this module adds a server block for `clusterset.local` to the Corefile, through the EKS add-on `coredns`. It creates the add-on in its latest version, unless `coredns_addon_exists` is set. The plan fails if that version is older than 1.12.2."
  type        = bool
  default     = false
}

variable "coredns_addon_exists" {
  description = "With `manage_coredns`: whether the cluster already has the add-on `coredns`. Import it as `aws_eks_addon.kept[0]`. It keeps its version and its settings."
  type        = bool
  default     = false
}

variable "auto_mode_corefile" {
  description = "On EKS Auto Mode: a new ConfigMap for the NodeClass to name, its key, and the nodes' whole Corefile, which gets the names of `clusterset.local` too. If the NodeClass names a ConfigMap already, leave this out, and add to it what `sealane dns plan` prints."
  type = object({
    config_map = string
    key        = optional(string, "Corefile")
    corefile   = string
  })
  default = null

  validation {
    condition     = var.auto_mode_corefile == null || can(regex("(?s)\\{.*\\}", var.auto_mode_corefile.corefile))
    error_message = "auto_mode_corefile.corefile is the whole Corefile of the nodes, beginning with a block such as `.:53 { … }`."
  }
}

variable "tags" {
  description = "Tags for everything that is made."
  type        = map(string)
  default     = {}
}
