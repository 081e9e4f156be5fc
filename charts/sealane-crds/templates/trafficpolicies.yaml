{{- include "sealane-crds.crd" (dict "root" . "file" "trafficpolicies" "install" (include "sealane-crds.own" .)) }}
