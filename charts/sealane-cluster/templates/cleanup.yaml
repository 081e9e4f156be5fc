{{- /* Tools that only apply the rendered manifests treat a hook as a normal object, so this Job would uninstall at once. */ -}}
{{- if and .Values.cleanup.enabled (or .Values.cleanup.always (include "sealane.hasCluster" .)) }}
{{- $cleanup := dict "root" . "component" "cleanup" }}
# Pre-delete hook: stops the agents and deletes the objects that they created, as `sealane uninstall` does. It runs as the
# agent, with a few extra permissions that exist only while it runs.
{{- if .Values.rbac.create }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: sealane-cleanup
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $cleanup | nindent 4 }}
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
rules:
  # Running agents would recreate everything. Each object is checked first, and kept if it is not Sealane's.
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [sealane-agent]
    verbs: [get, delete]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [sealane-agent]
    verbs: [delete]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [sealane-agent-identity, sealane-agent-ca, sealane-agent-foreign-bundles]
    verbs: [delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: sealane-cleanup
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $cleanup | nindent 4 }}
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: sealane-cleanup}
subjects:
  - {kind: ServiceAccount, name: sealane-agent, namespace: {{ .Release.Namespace }}}
---
{{- end }}
{{- if include "sealane.mayHaveNodeRole" . }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sealane-cleanup
  labels: {{- include "sealane.labels" $cleanup | nindent 4 }}
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
rules:
  # Helm keeps the agent's right to patch pods. The Job removes it after it has released the pods in node mode.
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [clusterroles, clusterrolebindings]
    resourceNames: [sealane-node]
    verbs: [get, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: sealane-cleanup
  labels: {{- include "sealane.labels" $cleanup | nindent 4 }}
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: sealane-cleanup}
subjects:
  - {kind: ServiceAccount, name: sealane-agent, namespace: {{ .Release.Namespace }}}
---
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: sealane-cleanup
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $cleanup | nindent 4 }}
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 3
  activeDeadlineSeconds: 300
  # Keep a failed Job for a limited time, so that its log can be read.
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{- include "sealane.labels" $cleanup | nindent 8 }}
    spec:
      restartPolicy: Never
      serviceAccountName: sealane-agent
      automountServiceAccountToken: true
      securityContext: {{- include "sealane.podSecurity" . | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: cleanup
          image: {{ include "sealane.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - uninstall
            - --namespace={{ .Release.Namespace }}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 256Mi}
          securityContext: {{- include "sealane.containerSecurity" . | nindent 12 }}
      nodeSelector: {{- include "sealane.nodeSelector" .Values.agent | nindent 8 }}
      {{- with .Values.agent.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
