{{- $backup := .Values.backup | default dict }}
{{- if $backup.enabled }}
{{- $labels := include "sealane.labels" (dict "root" . "component" "backup") }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: sealane-backup
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
---
# The read-only credentials for backups. The leader's pod writes them, and renews them before they expire.
apiVersion: v1
kind: Secret
metadata:
  name: sealane-backup
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
type: Opaque
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: sealane-backup
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  schedule: {{ $backup.schedule | default "17 */6 * * *" | quote }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 600
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 3600
      template:
        metadata:
          labels: {{- $labels | nindent 12 }}
        spec:
          restartPolicy: Never
          serviceAccountName: sealane-backup
          automountServiceAccountToken: false
          securityContext: {{- include "sealane.podSecurity" . | nindent 12 }}
          {{- with .Values.image.pullSecrets }}
          imagePullSecrets: {{- toYaml . | nindent 12 }}
          {{- end }}
          nodeSelector: {kubernetes.io/os: linux}
          containers:
            - name: backup
              image: {{ include "sealane.image" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              args:
                - backup
                - {{ $backup.destination | quote }}
                - --keep={{ $backup.keep | default 28 | int }}
                - --context=/run/sealane/backup
                {{- if $backup.metadataCredentials }}
                - --metadata-credentials
                {{- end }}
              {{- with include "sealane.postQuantumEnv" . }}
              env: {{- . | nindent 16 }}
              {{- end }}
              {{- with $backup.existingSecret }}
              envFrom:
                - secretRef: {name: {{ . }}}
              {{- end }}
              resources: {{- toYaml ($backup.resources | default dict) | nindent 16 }}
              securityContext: {{- include "sealane.containerSecurity" . | nindent 16 }}
              volumeMounts:
                - {name: identity, mountPath: /run/sealane/backup, readOnly: true}
                - {name: tmp, mountPath: /tmp}
          volumes:
            - name: identity
              secret: {secretName: sealane-backup, defaultMode: 0440}
            - name: tmp
              emptyDir: {sizeLimit: 16Mi}
{{- end }}
