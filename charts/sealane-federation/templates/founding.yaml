{{- $labels := include "sealane.labels" (dict "root" . "component" "federation") }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: sealane-federation
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
---
# The federation's identity and root key. The founding server writes this Secret once; a server that finds it filled only
# joins. The chart creates it empty, so that servers need no permission to create Secrets, and marks it as new. No server
# founds a federation without this mark. A Secret that an upgrade creates is not marked, because one existed before. Read
# access to it allows impersonating any member of the federation. Keep a secure copy.
{{- $there := lookup "v1" "Secret" .Release.Namespace .Values.federation.secretName }}
{{- $marks := dig "metadata" "annotations" dict ($there | default dict) }}
{{- $unused := and (eq (get $marks "sealane.dev/unused") "true") (not (hasKey $marks "sealane.dev/federation")) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Values.federation.secretName }}
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
  annotations:
    # Neither an uninstall nor a tool that prunes may delete it.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
    {{- if or (and .Release.IsInstall (not $there)) $unused }}
    sealane.dev/unused: "true"
    {{- end }}
type: Opaque
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: sealane-federation
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
rules:
  # `sealane kubernetes enter`: reads the Secret; the founding server updates it at the resourceVersion that it read.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ .Values.federation.secretName }}]
    verbs: [get, update]
  # `sealane kubernetes attend`: reconciles Admissions, which let clusters join.
  - apiGroups: [sealane.dev]
    resources: [admissions]
    verbs: [list]
  - apiGroups: [sealane.dev]
    resources: [admissions/status]
    verbs: [patch]
  {{- if (.Values.backup | default dict).enabled }}
  # `sealane kubernetes attend`: renews the backup credentials.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [sealane-backup]
    verbs: [get, update]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: sealane-federation
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: sealane-federation}
subjects:
  - {kind: ServiceAccount, name: sealane-federation, namespace: {{ .Release.Namespace }}}
{{- if .Values.priorityClass.create }}
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: sealane-federation
  labels: {{- $labels | nindent 4 }}
description: The servers of a Sealane federation; without a majority of them clusters learn nothing new of each other.
value: {{ .Values.priorityClass.value | int64 }}
globalDefault: false
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
# Restricts ports, not sources: agents of other clusters connect from any address, and certificates authenticate them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: sealane-federation
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "sealane.selector" (dict "root" . "component" "federation") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: 7443, protocol: TCP}
        - {port: 7444, protocol: TCP}
    {{- if .Values.metrics.enabled }}
    - ports:
        - {port: 7445, protocol: TCP}
      {{- with .Values.metrics.from }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- if (.Values.web | default dict).enabled }}
    - ports:
        - {port: 7446, protocol: TCP}
    {{- end }}
    {{- if (.Values.bundles | default dict).enabled }}
    - ports:
        - {port: 7447, protocol: TCP}
    {{- end }}
{{- end }}
