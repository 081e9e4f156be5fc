{{- $monitoring := .Values.monitoring | default dict }}
{{- $labels := dict "root" . "component" "monitoring" }}
{{- $found := merge (dict) ($monitoring.labels | default dict) (include "sealane.labels" $labels | fromYaml) }}
{{- $podMonitor := $monitoring.podMonitor | default dict }}
{{- $rules := $monitoring.rules | default dict }}
{{- $dashboards := $monitoring.dashboards | default dict }}
{{- if $podMonitor.enabled }}
{{- if and .Values.networkPolicy.enabled (not .Values.networkPolicy.metricsFrom) }}
{{- fail "monitoring.podMonitor.enabled needs networkPolicy.metricsFrom: the pods of your Prometheus, which nobody lets in otherwise" }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: sealane-agent
  namespace: {{ .Release.Namespace }}
  labels: {{- toYaml $found | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "sealane.selector" (dict "root" . "component" "agent") | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      interval: {{ $podMonitor.interval | default "30s" }}
{{- if $podMonitor.sidecars }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: sealane-sidecars
  namespace: {{ .Release.Namespace }}
  labels: {{- toYaml $found | nindent 4 }}
spec:
  namespaceSelector: {any: true}
  # Only pods with a sidecar have a port of this name.
  selector: {}
  podMetricsEndpoints:
    - port: sealane-admin
      interval: {{ $podMonitor.interval | default "30s" }}
    {{- if include "sealane.nodeProxy" . }}
    # A pod in node mode does not declare its worker's port. Without the label `container`, it is one target.
    - interval: {{ $podMonitor.interval | default "30s" }}
      relabelings:
        - {sourceLabels: [__meta_kubernetes_pod_annotation_sealane_dev_node_proxy], regex: required, action: keep}
        - {sourceLabels: [__meta_kubernetes_pod_ip], regex: "([0-9.]+)", targetLabel: __address__, replacement: "$1:15020"}
        - {sourceLabels: [__meta_kubernetes_pod_ip], regex: "(.*:.*)", targetLabel: __address__, replacement: "[$1]:15020"}
        - {regex: container, action: labeldrop}
    {{- end }}
{{- end }}
{{- if .Values.gateway.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: sealane-gateway
  namespace: {{ .Release.Namespace }}
  labels: {{- toYaml $found | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "sealane.selector" (dict "root" . "component" "gateway") | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      interval: {{ $podMonitor.interval | default "30s" }}
{{- end }}
{{- end }}
{{- if $rules.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: sealane-cluster
  namespace: {{ .Release.Namespace }}
  labels: {{- toYaml $found | nindent 4 }}
spec:
  {{- $docs := printf "runbook_url: %s/" ($rules.docs | default "docs" | trimSuffix "/") }}
  {{- .Files.Get "monitoring/rules.yaml" | replace "runbook_url: docs/" $docs | trim | nindent 2 }}
{{- end }}
{{- if $dashboards.enabled }}
{{- range $path, $_ := .Files.Glob "monitoring/*.json" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: sealane-dashboard-{{ base $path | trimSuffix ".json" }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- toYaml (merge (dict) ($dashboards.labels | default dict) $found) | nindent 4 }}
data:
  {{ base $path }}: |
    {{- $.Files.Get $path | trim | nindent 4 }}
{{- end }}
{{- end }}
