{{/* The labels of every object. The Job uses the first label and part-of to identify the CRDs that this chart installed. */}}
{{- define "sealane-crds.labels" -}}
{{- $labels := dict
    "app.kubernetes.io/name" .Chart.Name
    "app.kubernetes.io/instance" .Release.Name
    "app.kubernetes.io/version" .Chart.AppVersion
    "app.kubernetes.io/managed-by" .Release.Service
    "app.kubernetes.io/part-of" "sealane"
    "helm.sh/chart" (printf "%s-%s" .Chart.Name (.Chart.Version | replace "+" "_")) -}}
{{- toYaml (merge (dict) $labels .Values.commonLabels) -}}
{{- end -}}

{{/* Argo CD runs the Job before it applies or prunes anything, and recreates it each time, because Jobs are immutable. */}}
{{- define "sealane-crds.phase" -}}
argocd.argoproj.io/hook: PreSync
argocd.argoproj.io/hook-delete-policy: BeforeHookCreation
argocd.argoproj.io/sync-wave: {{ . | quote }}
{{- end -}}

{{/* The image. If no value overrides it, a released chart uses the image that it was released with. */}}
{{- define "sealane.image" -}}
{{- $image := .Values.image -}}
{{- $registry := .Values.global.imageRegistry | default $image.registry -}}
{{- $repository := $image.repository | default "sealane" -}}
{{- $path := ternary (printf "%s/%s" (trimSuffix "/" $registry) $repository) $repository (ne $registry "") -}}
{{- $released := index .Chart.Annotations "sealane.dev/image" -}}
{{- if and $released (not (or $registry $image.repository $image.tag $image.digest)) -}}
{{- $released -}}
{{- else if $image.digest -}}
{{- printf "%s@%s" $path $image.digest -}}
{{- else -}}
{{- printf "%s:%s" $path ($image.tag | default .Chart.AppVersion) -}}
{{- end -}}
{{- end -}}

{{/*
"true" on OpenShift, where the cluster assigns the pods' user id and creating EndpointSlices needs an extra permission.
`openshift` is missing if an upgrade reuses an earlier chart's values.
*/}}
{{- define "sealane.openshift" -}}
{{- $openshift := .Values.openshift | default "auto" -}}
{{- if or (eq $openshift "always") (and (eq $openshift "auto") (.Capabilities.APIVersions.Has "security.openshift.io/v1")) -}}
true
{{- end -}}
{{- end -}}

{{/* The pod security context: non-root and unprivileged. 65532 is the image's user. */}}
{{- define "sealane.podSecurity" -}}
runAsNonRoot: true
{{- if not (include "sealane.openshift" .) }}
runAsUser: 65532
runAsGroup: 65532
fsGroup: 65532
{{- end }}
# Files on a volume stay their owner's alone: Sealane refuses keys that a group may read.
fsGroupChangePolicy: OnRootMismatch
seccompProfile: {type: RuntimeDefault}
{{- end -}}

{{/* The container security context. */}}
{{- define "sealane.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end -}}
