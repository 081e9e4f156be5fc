{{- if .Values.networkPolicy.enabled }}
# Ingress rules only. Egress is not restricted, because the chart cannot know the addresses of the API server and the
# federation servers. Kubelet probes are always allowed.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: sealane-agent
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" (dict "root" . "component" "agent") | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "sealane.selector" (dict "root" . "component" "agent") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Proxies and gateways of this cluster.
    - from: [{namespaceSelector: {}}]
      ports:
        - {port: 7450, protocol: TCP}
    {{- if .Values.dns.enabled }}
    # The cluster's DNS, and direct DNS clients.
    - ports:
        - {port: 5353, protocol: UDP}
        - {port: 5353, protocol: TCP}
    {{- end }}
    {{- if include "sealane.injection" . }}
    # The API server, whose address the chart cannot know.
    - ports:
        - {port: 7452, protocol: TCP}
    {{- end }}
    {{- with .Values.networkPolicy.metricsFrom }}
    # Metrics. The agent's other admin endpoints are served only inside its pod.
    - from: {{- toYaml . | nindent 8 }}
      ports:
        - {port: 7451, protocol: TCP}
    {{- end }}
{{- if .Values.gateway.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: sealane-gateway
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" (dict "root" . "component" "gateway") | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "sealane.selector" (dict "root" . "component" "gateway") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Other clusters. Server names (SNI) and certificates decide access.
    - ports:
        - {port: 15443, protocol: TCP}
    # This cluster's pods: one port for each port of an import. The pod's address identifies the caller.
    - from: [{namespaceSelector: {}}]
      ports:
        - {port: 20000, endPort: 32767, protocol: TCP}
    {{- with .Values.networkPolicy.metricsFrom }}
    - from: {{- toYaml . | nindent 8 }}
      ports:
        - {port: 15100, protocol: TCP}
    {{- end }}
    {{- with .Values.networkPolicy.healthChecksFrom }}
    # Health checks of load balancers.
    - from: {{- toYaml . | nindent 8 }}
      ports:
        - {port: 15100, protocol: TCP}
    {{- end }}
{{- end }}
{{- end }}
