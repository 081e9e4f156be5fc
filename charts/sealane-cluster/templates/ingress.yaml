{{- /* "true" if Gateways are on. `ingress` is missing or partial if an upgrade reuses an earlier chart's values. */}}
{{- define "sealane.ingress" -}}
{{- if (.Values.ingress | default dict).namespaces -}}
true
{{- end -}}
{{- end -}}

{{- /* "true" unless Helm knows that the cluster lacks the CRD of GatewayClass. */}}
{{- define "sealane.mayHaveGatewayApi" -}}
{{- if or (.Capabilities.APIVersions.Has "gateway.networking.k8s.io/v1/GatewayClass") (not (include "sealane.hasCluster" .)) -}}
true
{{- end -}}
{{- end -}}

{{- /* The agent's arguments. */}}
{{- define "sealane.ingressArguments" -}}
- --ingress-namespaces={{ join "," .Values.ingress.namespaces }}
- --ingress-image={{ include "sealane.image" . }}
- --ingress-pull-policy={{ .Values.image.pullPolicy }}
{{- range .Values.image.pullSecrets }}
- --ingress-pull-secret={{ .name }}
{{- end }}
- --ingress-linger={{ max (dig "lingerSeconds" 30 .Values.ingress) .Values.gateway.lingerSeconds }}s
{{- with include "sealane.priorityClass" . }}
- --ingress-priority-class={{ . }}
{{- end }}
- {{ printf "--ingress-placement=%s" (include "sealane.gatewayPlacement" .) | quote }}
{{- range $key, $value := dig "loadBalancer" "annotations" dict .Values.ingress }}
- {{ printf "--ingress-load-balancer-annotation=%s=%s" $key $value | quote }}
{{- end }}
{{- with dig "loadBalancer" "class" "" .Values.ingress }}
- {{ printf "--ingress-load-balancer-class=%s" . | quote }}
{{- end }}
{{- end -}}

{{- /* The agent's rights in a namespace with Gateways. */}}
{{- define "sealane.ingressRules" -}}
# Source: the listeners' certificates, CA certificates, and the Gateways' parameters.
- apiGroups: [""]
  resources: [secrets, configmaps]
  verbs: [list, watch]
# Sink: each Gateway's pods and their identity.
- apiGroups: [apps]
  resources: [deployments]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [serviceaccounts]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [get, list, watch, create, patch, delete]
# Roots: the certificates with which these pods verify their agent.
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [sealane-roots]
  verbs: [create]
{{- end -}}

{{- if include "sealane.ingress" . }}
{{- $labels := include "sealane.labels" (dict "root" . "component" "ingress") }}
{{- $listed := without .Values.ingress.namespaces "*" }}
{{- if has .Release.Namespace $listed }}
{{- fail (printf "ingress.namespaces: Gateways cannot run in %s, the agent's own namespace; choose another" .Release.Namespace) }}
{{- end }}
{{- if and $listed (has "*" .Values.ingress.namespaces) }}
{{- fail "ingress.namespaces: give either names or \"*\", not both" }}
{{- end }}
{{- if include "sealane.mayHaveGatewayApi" . }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata:
  name: sealane
  labels: {{- $labels | nindent 4 }}
spec:
  controllerName: sealane.dev/ingress
  {{- if .Values.ingress.parameters }}
  parametersRef: {group: "", kind: ConfigMap, name: sealane-ingress, namespace: {{ .Release.Namespace }}}
  {{- end }}
{{- end }}
{{- with .Values.ingress.parameters }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: sealane-ingress
  namespace: {{ $.Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
data:
  parameters.yaml: |
    {{- toYaml . | nindent 4 }}
{{- end }}
{{- if .Values.rbac.create }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sealane-ingress
  labels: {{- $labels | nindent 4 }}
rules:
  # Source: Gateways and what belongs to them. The pre-delete Job gets each to remove its status.
  - apiGroups: [gateway.networking.k8s.io]
    resources: [gatewayclasses, gateways, listenersets, backendtlspolicies]
    verbs: [get, list, watch]
  # Sink: their status.
  - apiGroups: [gateway.networking.k8s.io]
    resources: [gatewayclasses/status, gateways/status, listenersets/status, backendtlspolicies/status]
    verbs: [patch]
  {{- if not $listed }}
  {{- include "sealane.ingressRules" . | nindent 2 }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: sealane-ingress
  labels: {{- $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: sealane-ingress}
subjects:
  - {kind: ServiceAccount, name: sealane-agent, namespace: {{ .Release.Namespace }}}
{{- range append $listed .Release.Namespace }}
{{- $isOwn := eq . $.Release.Namespace }}
{{- $role := ternary "sealane-ingress-class" "sealane-ingress" $isOwn }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $role }}
  namespace: {{ . | quote }}
  labels: {{- $labels | nindent 4 }}
rules:
  {{- if $isOwn }}
  # Source: the parameters of GatewayClasses.
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [list, watch]
  {{- else }}
  {{- include "sealane.ingressRules" $ | nindent 2 }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $role }}
  namespace: {{ . | quote }}
  labels: {{- $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $role }}}
subjects:
  - {kind: ServiceAccount, name: sealane-agent, namespace: {{ $.Release.Namespace }}}
{{- end }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
{{- range $listed }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: sealane-ingress
  namespace: {{ . | quote }}
  labels: {{- $labels | nindent 4 }}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: sealane, app.kubernetes.io/component: ingress}
  policyTypes: [Ingress]
  ingress:
    # Listeners can be on any port except the admin port.
    - ports:
        - {port: 1, endPort: 15019, protocol: TCP}
        - {port: 15021, endPort: 65535, protocol: TCP}
        # For network plugins that ignore endPort.
        - {port: 80, protocol: TCP}
        - {port: 443, protocol: TCP}
    {{- with $.Values.networkPolicy.metricsFrom }}
    - from: {{- toYaml . | nindent 8 }}
      ports:
        - {port: 15020, protocol: TCP}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
