{{- include "sealane-crds.crd" (dict "root" . "file" "foreignservices" "install" (include "sealane-crds.own" .)) }}
