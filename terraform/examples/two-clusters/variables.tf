variable "region" {
  description = "The AWS region of both clusters."
  type        = string
}

variable "clusters" {
  description = "The clusters `east` and `west`: their names in EKS, their contexts in the kubeconfig, and the inputs of the module `aws-eks` for their DNS."
  type = map(object({
    name                 = string
    context              = string
    manage_coredns       = bool
    coredns_addon_exists = optional(bool, false)
    auto_mode_corefile   = optional(object({ config_map = string, key = optional(string), corefile = string }))
  }))

  validation {
    condition     = toset(keys(var.clusters)) == toset(["east", "west"])
    error_message = "clusters has the two entries east and west. For a further cluster, see the example one-more-cluster."
  }
}

variable "domain" {
  description = "A name in your zone for the federation's servers, such as `sealane.example.org`."
  type        = string
}

variable "zone_id" {
  description = "The id of your zone in Route 53."
  type        = string
}

variable "registry" {
  description = "The registry that has the image."
  type        = string
}

variable "kubeconfig" {
  description = "The kubeconfig with both contexts."
  type        = string
  default     = "~/.kube/config"
}

variable "join" {
  description = "`false` for the first `apply`, which installs only the servers. Later it would uninstall Sealane from all clusters."
  type        = bool
  default     = true

  validation {
    condition     = !var.join || fileexists(var.federation_file)
    error_message = "There is no ${var.federation_file}. If the servers run, get it from whoever installed them, or save what the output describe_command prints. If nothing is installed yet, begin with `terraform apply -var join=false`."
  }
}

variable "federation_file" {
  description = "What `describe_command` printed. Commit it: everybody who applies this state needs it."
  type        = string
  default     = "federation.json"
}

variable "restore" {
  description = "Whether a lost hub is rebuilt."
  type        = bool
  default     = false
}

variable "root_key" {
  description = "The root key of the lost hub, by the environment variable `TF_VAR_root_key`."
  type        = string
  default     = null
  ephemeral   = true
}

variable "delete_data" {
  description = "Whether a `destroy` may delete backups and the stored root key."
  type        = bool
  default     = false
}
