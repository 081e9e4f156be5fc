variable "domain" {
  description = "A DNS name that you own. Agents find the servers at `0.DOMAIN`, `1.DOMAIN` and so on, also after a hub was rebuilt."
  type        = string

  validation {
    condition     = can(regex("^([a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?\\.)+[a-z]([-a-z0-9]{0,61}[a-z0-9])$", var.domain)) && length(var.domain) <= 250
    error_message = "domain is a DNS name such as sealane.example.org: lower case, at least two labels, no dot at the end."
  }
}

variable "servers" {
  description = "How many servers there are: 1, 3 or 5. Before you lower it, run `sealane server remove` for the last ones."
  type        = number
  default     = 3

  validation {
    condition     = contains([1, 3, 5], var.servers)
    error_message = "servers is 1, 3 or 5: an even number survives no more failures than one less."
  }
}

variable "cloud" {
  description = "What the module of the cluster's cloud says: give the whole module, such as `module.hub`. On another cluster, state the load balancer yourself."
  type = object({
    server_load_balancer = object({
      class            = optional(string)
      annotations      = optional(map(string), {})
      source_ranges    = list(string)
      namespace_labels = optional(map(string), {})
    })
    preflight_checks            = optional(set(string), [])
    service_account_annotations = optional(map(string), {})
    pod_labels                  = optional(map(string), {})
    backup_destination          = optional(string)
    metadata_credentials        = optional(bool, false)
  })

  validation {
    condition     = length(var.cloud.server_load_balancer.source_ranges) > 0
    error_message = "cloud.server_load_balancer.source_ranges is empty, which would let everybody in: state from where agents come."
  }
  validation {
    condition = alltrue([
      for range in var.cloud.server_load_balancer.source_ranges :
      try(cidrsubnet(range, 0, 0) == range && tonumber(split("/", range)[1]) >= (strcontains(range, ":") ? 32 : 8), false)
    ])
    error_message = "cloud.server_load_balancer.source_ranges are networks such as 203.0.113.0/24, none wider than /8 (IPv6: /32)."
  }
}

variable "backup" {
  description = "When the servers' state is written to the cloud's bucket, as a cron schedule in UTC, and how many backups are kept. `null` for no backups."
  type = object({
    schedule        = optional(string, "17 */6 * * *")
    keep            = optional(number, 28)
    destination     = optional(string)
    existing_secret = optional(string)
  })
  default = {}

  validation {
    condition     = var.backup == null || can(regex("^[-0-9A-Za-z*,/]+( [-0-9A-Za-z*,/]+){4}$", var.backup.schedule))
    error_message = "backup.schedule has the five fields of cron, such as \"17 */6 * * *\" for every six hours."
  }
  validation {
    condition     = var.backup == null || try(var.backup.keep >= 1 && floor(var.backup.keep) == var.backup.keep, false)
    error_message = "backup.keep is the number of backups that stay: 1 or more."
  }
  validation {
    condition     = var.backup == null || can(regex("^(s3|gs|azblob)://[^/]+(/[^/]+)*$", coalesce(var.backup.destination, var.cloud.backup_destination, "none")))
    error_message = "There is no bucket for backups. Set `servers = true` in the cloud's module, or backup.destination to s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or azblob://ACCOUNT/CONTAINER/FOLDER. `backup = null` goes without backups."
  }
}

variable "storage" {
  description = "The volume of each server: its size, and its StorageClass (by default that of the cluster)."
  type = object({
    size  = optional(string, "8Gi")
    class = optional(string, "")
  })
  default = {}

  validation {
    condition     = can(regex("^[1-9][0-9]*(Mi|Gi|Ti)$", var.storage.size))
    error_message = "storage.size is a number with Mi, Gi or Ti, such as 8Gi."
  }
}

variable "trust_domain" {
  description = "The trust domain of servers, agents and administrators. It cannot be changed later."
  type        = string
  default     = "sealane.local"

  validation {
    condition     = can(regex("^[a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?$", var.trust_domain))
    error_message = "trust_domain is a DNS name in lower case, such as sealane.example.org."
  }
}

variable "certificate_ttl" {
  description = "How long the certificates of agents and servers last. They are renewed by themselves."
  type        = string
  default     = "7d"

  validation {
    condition     = can(regex("^([1-7]d|[1-9][0-9]?h|1[0-5][0-9]h|16[0-8]h)$", var.certificate_ttl))
    error_message = "certificate_ttl is from 1h to 7d, such as 24h or 7d."
  }
}

variable "restore" {
  description = "Whether a lost hub is rebuilt: the servers then begin with `root_key` and the newest backup, instead of making another federation."
  type        = bool
  default     = false

  validation {
    condition     = !var.restore || can(jsondecode(var.root_key)["root.key"])
    error_message = "restore needs the root_key that the cloud's secret store has. If the hub runs again, forget the Secret (`terraform state rm`, as README.md shows) and set restore to false."
  }
}

variable "root_key" {
  description = "With `restore`: what the command `root_key.read` of the cloud's module prints. It gets into no state and no plan."
  type        = string
  default     = null
  ephemeral   = true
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
