variable "resource_group_name" {
  description = "The resource group for what is made."
  type        = string

  validation {
    condition     = can(regex("^[-_.()0-9A-Za-z]{0,89}[-_()0-9A-Za-z]$", var.resource_group_name))
    error_message = "resource_group_name is the name of a resource group, not its id."
  }
}

variable "location" {
  description = "The Azure region for what is made, such as `westeurope`."
  type        = string

  validation {
    condition     = can(regex("^[a-z0-9]+$", var.location))
    error_message = "location is a region's short name, such as westeurope."
  }
}

variable "oidc_issuer" {
  description = "The cluster's issuer: `az aks show --resource-group GROUP --name CLUSTER --query oidcIssuerProfile.issuerUrl --output tsv`."
  type        = string

  validation {
    condition     = can(regex("^https://[^ ]+/$", var.oidc_issuer))
    error_message = "oidc_issuer is a URL that begins with https:// and ends with a slash. If the cluster has none, run `az aks update --enable-oidc-issuer`."
  }
}

variable "name" {
  description = "How the names of what is made begin. Two clusters in one resource group need two names."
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

variable "allow_automatic" {
  description = "Whether to install on AKS Automatic, which is not supported. First exclude the namespace `sealane-system` from the cluster's deployment safeguards."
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

variable "pod_ranges" {
  description = "With `servers`: the address ranges of the cluster's pods. Servers call each other through their load balancers, which must let them in."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for range in var.pod_ranges : try(cidrsubnet(range, 0, 0) == range && tonumber(split("/", range)[1]) >= (strcontains(range, ":") ? 32 : 8), false)])
    error_message = "pod_ranges are networks such as 10.4.0.0/14, none wider than /8 (IPv6: /32)."
  }
  validation {
    condition     = !var.servers || length(var.pod_ranges) > 0
    error_message = "The servers need pod_ranges: `az aks show --resource-group GROUP --name CLUSTER --query networkProfile.podCidrs` prints them."
  }
}

variable "storage_replication" {
  description = "With `servers`: how Azure replicates backups. Regions without zones need `LRS` or `GRS`."
  type        = string
  default     = "ZRS"

  validation {
    condition     = contains(["LRS", "ZRS", "GRS", "GZRS"], var.storage_replication)
    error_message = "storage_replication is LRS, ZRS, GRS or GZRS."
  }
}

variable "storage_account_name" {
  description = "With `servers`: the name of the storage account for backups. Nobody else in Azure may have it."
  type        = string
  default     = null

  validation {
    condition     = var.storage_account_name == null || can(regex("^[a-z0-9]{3,24}$", var.storage_account_name))
    error_message = "storage_account_name has 3 to 24 lower-case letters and digits."
  }
  validation {
    condition     = !var.servers || var.storage_account_name != null
    error_message = "The servers need a storage_account_name: choose a name that nobody else in Azure has."
  }
}

variable "key_vault_name" {
  description = "With `servers`: the name of the key vault for the root key. Nobody else in Azure may have it."
  type        = string
  default     = null

  validation {
    condition     = var.key_vault_name == null || can(regex("^[a-z][-a-z0-9]{1,22}[a-z0-9]$", var.key_vault_name))
    error_message = "key_vault_name has 3 to 24 lower-case letters, digits and hyphens, and begins with a letter."
  }
  validation {
    condition     = !var.servers || var.key_vault_name != null
    error_message = "The servers need a key_vault_name: choose a name that nobody else in Azure has."
  }
}

variable "tenant_id" {
  description = "With `servers`: the id of the tenant whose users may open the key vault."
  type        = string
  default     = null

  validation {
    condition     = !var.servers || can(regex("^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$", var.tenant_id))
    error_message = "The servers need a tenant_id: `az account show --query tenantId` prints it."
  }
}

variable "network_security_group" {
  description = "A security group of your own on the nodes' subnet, which AKS does not open by itself: rules for Sealane's ports get three priorities from `first_priority` on."
  type = object({
    name                 = string
    resource_group_name  = string
    first_priority       = optional(number, 3000)
    control_plane_ranges = optional(list(string), [])
  })
  default = null

  validation {
    condition     = try(var.network_security_group.first_priority >= 100 && var.network_security_group.first_priority <= 4093, var.network_security_group == null)
    error_message = "network_security_group.first_priority is from 100 to 4093."
  }
  validation {
    condition     = alltrue([for range in try(var.network_security_group.control_plane_ranges, []) : try(cidrsubnet(range, 0, 0) == range && tonumber(split("/", range)[1]) >= 24, false)])
    error_message = "network_security_group.control_plane_ranges are networks such as 10.224.0.0/28, none wider than /24."
  }
}

variable "tags" {
  description = "Tags for everything that is made."
  type        = map(string)
  default     = {}
}
