# Checks that run before anything is installed. No resource named `kept` may depend on them: they depend on the cloud's
# module, so `../destroy` would delete that resource too.

# Only AKS Automatic has this policy.
data "kubernetes_resources" "aks_automatic" {
  count = contains(var.cloud.preflight_checks, "aks-automatic") ? 1 : 0

  api_version    = "admissionregistration.k8s.io/v1"
  kind           = "ValidatingAdmissionPolicy"
  field_selector = "metadata.name=aks-managed-protect-system-namespaces"

  lifecycle {
    postcondition {
      condition     = self.objects == null ? true : length(self.objects) == 0
      error_message = "AKS Automatic is not supported: its deployment safeguards deny Services that share a selector, and it can deny changes to CoreDNS in kube-system. Use AKS Standard. To install anyway, exclude the namespace sealane-system from the safeguards, and set allow_automatic = true in the module azure-aks."
    }
  }
}
