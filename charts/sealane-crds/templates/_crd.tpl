{{/*
One CRD of files/, or nothing where it should not be installed.
Takes a dict: root (the chart's scope), file, install (auto, always or never).

The schema's age is the pair of the labels release-version and crd-schema-revision; a CRD without them counts as the
oldest. Where `lookup` finds no cluster, a Job decides the same there (cli/src/controller/crds.rs).
*/}}
{{- define "sealane-crds.crd" -}}
{{- $root := .root -}}
{{- $crd := include "sealane-crds.object" . | fromYaml -}}
{{- $name := $crd.metadata.name -}}
{{- $there := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" $name | default dict -}}
{{- $foreign := and $there (ne (include "sealane-crds.owned" (dict "root" $root "object" $there)) "true") -}}
{{- $newer := and $there (eq (include "sealane-crds.newer" (dict "there" $there "ours" $crd)) "true") -}}
{{- $wanted := and (ne .install "never") (not (include "sealane-crds.job" $root)) -}}
{{- if and (eq .install "auto") (or $foreign $newer) }}{{ $wanted = false }}{{ end -}}
{{- if and (eq .install "always") $newer -}}
{{- fail (printf "%s is installed with a newer schema than this chart's; install=always would lower it: set install to auto or never" $name) -}}
{{- end -}}
{{- if $wanted -}}
{{- toYaml $crd -}}
{{- end -}}
{{- end -}}

{{/* A CRD of files/ with the chart's labels; takes the same dict. */}}
{{- define "sealane-crds.object" -}}
{{- $crd := .root.Files.Get (printf "files/%s.yaml" .file) | fromYaml -}}
{{- $labels := include "sealane-crds.labels" .root | fromYaml -}}
{{- $_ := set $crd.metadata "labels" (merge (dict) ($crd.metadata.labels | default dict) $labels) -}}
{{- toYaml $crd -}}
{{- end -}}

{{/* "true" if this release installed the object. */}}
{{- define "sealane-crds.owned" -}}
{{- $annotations := .object.metadata.annotations | default dict -}}
{{- and (eq (get $annotations "meta.helm.sh/release-name") .root.Release.Name)
        (eq (get $annotations "meta.helm.sh/release-namespace") .root.Release.Namespace) -}}
{{- end -}}

{{/* "true" if the installed schema is newer than the chart's. */}}
{{- define "sealane-crds.newer" -}}
{{- $there := .there.metadata.labels | default dict -}}
{{- $ours := .ours.metadata.labels | default dict -}}
{{- $a := get $there "multicluster.x-k8s.io/release-version" | default "v0.0.0" -}}
{{- $b := get $ours "multicluster.x-k8s.io/release-version" | default "v0.0.0" -}}
{{- $revisionThere := get $there "multicluster.x-k8s.io/crd-schema-revision" | default "0" | int -}}
{{- $revisionOurs := get $ours "multicluster.x-k8s.io/crd-schema-revision" | default "0" | int -}}
{{- if eq $a $b -}}
{{- gt $revisionThere $revisionOurs -}}
{{- else -}}
{{- semverCompare (printf ">%s-0" (trimPrefix "v" $b)) (trimPrefix "v" $a) -}}
{{- end -}}
{{- end -}}

{{/* The install mode for Sealane's own CRDs. `sealane` is missing if an upgrade reuses an earlier chart's values. */}}
{{- define "sealane-crds.own" -}}
{{- (.Values.sealane).install | default "auto" -}}
{{- end -}}

{{/* The files that are to be installed, as JSON: the name of each, and auto or always. */}}
{{- define "sealane-crds.wanted" -}}
{{- $wanted := dict -}}
{{- range $file, $install := dict "serviceexports" .Values.mcs.install "serviceimports" .Values.mcs.install "clusterproperties" .Values.about.install "accesspolicies" (include "sealane-crds.own" .) "admissions" (include "sealane-crds.own" .) "egresspolicies" (include "sealane-crds.own" .) "trafficpolicies" (include "sealane-crds.own" .) "foreignmeshes" (include "sealane-crds.own" .) "foreignservices" (include "sealane-crds.own" .) -}}
{{- if ne $install "never" }}{{ $_ := set $wanted $file $install }}{{ end -}}
{{- end -}}
{{- toJson $wanted -}}
{{- end -}}

{{/*
"true" if a Job installs the CRDs, because Helm has no cluster access. With access, `lookup` finds one of the CRDs or,
before the first install, a list of Secrets. Helm stores its releases in Secrets, so the installing user can list them.
*/}}
{{- define "sealane-crds.job" -}}
{{- $version := "apiextensions.k8s.io/v1" -}}
{{- $kind := "CustomResourceDefinition" -}}
{{- /* An upgrade that reuses the values of an earlier chart has no `job`, and needs none. */ -}}
{{- if and (.Values.job).enabled (not (or
    (lookup $version $kind "" "serviceexports.multicluster.x-k8s.io")
    (lookup $version $kind "" "serviceimports.multicluster.x-k8s.io")
    (lookup $version $kind "" "clusterproperties.about.k8s.io")
    (lookup "v1" "Secret" .Release.Namespace ""))) -}}
true
{{- end -}}
{{- end -}}
