{{- /* The node selector in a component's values, for Linux nodes. */}}
{{- define "sealane.nodeSelector" -}}
{{- merge dict (.nodeSelector | default dict) (dict "kubernetes.io/os" "linux") | toYaml -}}
{{- end -}}

{{- /* The PriorityClass of the agent and of all gateways. */}}
{{- define "sealane.priorityClass" -}}
{{- .Values.agent.priorityClassName | default (ternary "sealane-cluster" "" .Values.priorityClass.create) -}}
{{- end -}}

{{- /* The placement of the east-west gateways as JSON, for Gateways. Affinities to other pods depend on labels, and are left out. */}}
{{- define "sealane.gatewayPlacement" -}}
{{- $placement := dict "nodeSelector" (include "sealane.nodeSelector" .Values.gateway | fromYaml) -}}
{{- with .Values.gateway.tolerations }}{{ $_ := set $placement "tolerations" . }}{{ end -}}
{{- with (.Values.gateway.affinity | default dict).nodeAffinity }}{{ $_ := set $placement "affinity" (dict "nodeAffinity" .) }}{{ end -}}
{{- toJson $placement -}}
{{- end -}}
