{{- include "sealane-crds.crd" (dict "root" . "file" "foreignmeshes" "install" (include "sealane-crds.own" .)) }}
