{{- $wanted := include "sealane-crds.wanted" . | fromJson }}
{{- if and $wanted (include "sealane-crds.job" .) }}
{{- $files := dict }}
{{- $names := list }}
{{- range $file, $install := $wanted }}
{{- $crd := include "sealane-crds.object" (dict "root" $ "file" $file) }}
{{- $_ := set $files (printf "%s.yaml" $file) $crd }}
{{- $names = append $names (fromYaml $crd).metadata.name }}
{{- end }}
{{- $labels := include "sealane-crds.labels" . }}
{{- $pod := dict "image" (include "sealane.image" .) "files" $files "wanted" $wanted "user" (include "sealane.podSecurity" .) "values" .Values }}
# Installs the CRDs. Unlike a tool that applies rendered manifests, the Job can first check which ones the cluster has.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: sealane-crds
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
  annotations: {{- include "sealane-crds.phase" "-2" | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sealane-crds
  labels: {{- $labels | nindent 4 }}
  annotations: {{- include "sealane-crds.phase" "-2" | nindent 4 }}
rules:
  # resourceNames cannot restrict create.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    verbs: [create]
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames: {{- toYaml $names | nindent 6 }}
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: sealane-crds
  labels: {{- $labels | nindent 4 }}
  annotations: {{- include "sealane-crds.phase" "-2" | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: sealane-crds}
subjects:
  - {kind: ServiceAccount, name: sealane-crds, namespace: {{ .Release.Namespace }}}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: sealane-crds
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
  annotations: {{- include "sealane-crds.phase" "-2" | nindent 4 }}
data: {{- toYaml $files | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # Jobs are immutable, so the name has a hash of the content.
  name: sealane-crds-{{ toJson $pod | sha256sum | trunc 10 }}
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
  annotations: {{- include "sealane-crds.phase" "-1" | nindent 4 }}
spec:
  backoffLimit: 6
  # The next apply then recreates the Job, which changes nothing if the CRDs are current.
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      restartPolicy: Never
      serviceAccountName: sealane-crds
      automountServiceAccountToken: true
      securityContext: {{- include "sealane.podSecurity" . | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: crds
          image: {{ include "sealane.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - kubernetes
            - crds
            {{- range $file, $install := $wanted }}
            - --{{ $install }}=/etc/sealane/crds/{{ $file }}.yaml
            {{- end }}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 256Mi}
          securityContext: {{- include "sealane.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: crds, mountPath: /etc/sealane/crds, readOnly: true}
      volumes:
        - name: crds
          configMap: {name: sealane-crds}
      nodeSelector: {{- merge dict (.Values.job.nodeSelector | default dict) (dict "kubernetes.io/os" "linux") | toYaml | nindent 8 }}
      {{- with .Values.job.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
