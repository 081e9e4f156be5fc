{{- include "sealane-crds.crd" (dict "root" . "file" "egresspolicies" "install" (include "sealane-crds.own" .)) }}
