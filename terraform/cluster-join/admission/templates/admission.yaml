{{- /* The CRDs of 0.1 and 0.2 would prune these fields, and admit the cluster without them. `helm template` finds no CRD. */}}
{{- range $field := list "identities" "drained" }}
{{- if hasKey $.Values.spec $field }}
{{- with lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "admissions.sealane.dev" }}
{{- if not (hasKey (first .spec.versions).schema.openAPIV3Schema.properties.spec.properties $field) }}
{{- fail (printf "the Admission CRD in the servers' cluster has no field %s: first upgrade the chart sealane-crds there" $field) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: sealane.dev/v1alpha1
kind: Admission
metadata:
  name: {{ .Values.name }}
  namespace: {{ .Release.Namespace }}
spec: {{- toYaml .Values.spec | nindent 2 }}
