variable "aws" {
  description = "The EKS cluster, its context in the kubeconfig, and the inputs of the module `aws-eks` for its DNS."
  type = object({
    region               = string
    cluster              = string
    context              = string
    manage_coredns       = bool
    coredns_addon_exists = optional(bool, false)
    auto_mode_corefile   = optional(object({ config_map = string, key = optional(string), corefile = string }))
  })
}

variable "google" {
  description = "The GKE cluster, and its context in the kubeconfig."
  type        = object({ project = string, location = string, cluster = string, context = string })
}

variable "azure" {
  description = "The AKS cluster: a resource group for what is made, the cluster's OIDC issuer, and its context in the kubeconfig."
  type        = object({ subscription_id = string, resource_group = string, location = string, oidc_issuer = string, context = string })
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
  description = "The kubeconfig with all contexts."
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
