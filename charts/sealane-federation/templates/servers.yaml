{{- include "sealane.check" . }}
{{- $server := dict "root" . "component" "federation" }}
{{- $host := include "sealane.listen" .Values.servers.listenAddress }}
{{- $backup := .Values.backup | default dict }}
{{- $restore := .Values.restore | default dict }}
{{- $web := .Values.web | default dict }}
{{- $bundles := .Values.bundles | default dict }}
{{- $bundleSecret := and $bundles.enabled $bundles.certificateSecret }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: sealane-federation
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $server | nindent 4 }}
spec:
  replicas: {{ .Values.servers.replicas }}
  serviceName: sealane-federation
  # Servers must start in parallel: readiness needs a leader, and a leader needs a majority.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "sealane.selector" $server | nindent 6 }}
  template:
    metadata:
      labels: {{- include "sealane.labels" $server | nindent 8 }}
      {{- with .Values.servers.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: sealane-federation
      automountServiceAccountToken: false
      priorityClassName: {{ .Values.servers.priorityClassName | default (ternary "sealane-federation" "" .Values.priorityClass.create) | quote }}
      # A leader first transfers leadership, within 5 s.
      terminationGracePeriodSeconds: 30
      securityContext: {{- include "sealane.podSecurity" . | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      initContainers:
        # Founds the federation (once, on the first server only), or joins the one in the Secret. A server that has its data
        # skips this. Then it writes administrator credentials for `kubectl exec`.
        - name: enter
          image: {{ include "sealane.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - kubernetes
            - enter
            - --dir=/var/lib/sealane/server
            - --secret={{ .Values.federation.secretName }}
            - --trust-domain={{ .Values.federation.trustDomain }}
            - --admin-out=/run/sealane/admin
            {{- with $restore.from }}
            - --restore={{ . }}
            {{- if $backup.metadataCredentials }}
            - --metadata-credentials
            {{- end }}
            {{- end }}
            {{- include "sealane.members" . | trim | nindent 12 }}
          env: {{- include "sealane.place" . | nindent 12 }}
          {{- if eq ($restore.from | default "") "-" }}
          # `kubectl attach` sends the backup.
          stdin: true
          stdinOnce: true
          {{- else if and $restore.from $backup.existingSecret }}
          envFrom:
            - secretRef: {name: {{ $backup.existingSecret }}}
          {{- end }}
          resources: {{- toYaml .Values.servers.resources | nindent 12 }}
          securityContext: {{- include "sealane.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: state, mountPath: /var/lib/sealane}
            - {name: admin, mountPath: /run/sealane}
            - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      containers:
        - name: server
          image: {{ include "sealane.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - federation
            - run
            - --dir=/var/lib/sealane/server
            - --listen={{ $host }}:7443
            - --status-listen={{ $host }}:7444
            - --metrics-listen={{ ternary $host "127.0.0.1" .Values.metrics.enabled }}:7445
            - --certificate-ttl={{ .Values.servers.certificateTtl }}
            - --renew-admin=/run/sealane/admin
            - --log={{ .Values.servers.log }}
            - --log-format={{ .Values.servers.logFormat }}
            {{- if $web.enabled }}
            - --web-listen={{ $host }}:7446
            - --web-certificate=/run/sealane-web/tls.crt
            - --web-key=/run/sealane-web/tls.key
            - --web-issuer={{ $web.issuer }}
            - {{ printf "--web-audience=%s" $web.audience | quote }}
            - {{ printf "--web-groups-claim=%s" $web.groupsClaim | quote }}
            {{- range $web.readerGroups }}
            - {{ printf "--web-reader-group=%s" . | quote }}
            {{- end }}
            {{- range $web.operatorGroups }}
            - {{ printf "--web-operator-group=%s" . | quote }}
            {{- end }}
            {{- range $web.adminGroups }}
            - {{ printf "--web-admin-group=%s" . | quote }}
            {{- end }}
            {{- end }}
            {{- if $bundles.enabled }}
            - --bundle-listen={{ $host }}:7447
            {{- end }}
            {{- if $bundleSecret }}
            - --bundle-certificate=/run/sealane-bundles/tls.crt
            - --bundle-key=/run/sealane-bundles/tls.key
            {{- end }}
            {{- range .Values.servers.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            # For `kubectl exec … -- /sealane status` and the like.
            - {name: SEALANE_CONTEXT, value: /run/sealane/admin}
            {{- with include "sealane.postQuantumEnv" . }}
            {{ . }}
            {{- end }}
            {{- with .Values.servers.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.servers.extraEnvFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: grpc, containerPort: 7443, protocol: TCP}
            - {name: status, containerPort: 7444, protocol: TCP}
            {{- if .Values.metrics.enabled }}
            - {name: metrics, containerPort: 7445, protocol: TCP}
            {{- end }}
            {{- if $web.enabled }}
            - {name: web, containerPort: 7446, protocol: TCP}
            {{- end }}
            {{- if $bundles.enabled }}
            - {name: bundles, containerPort: 7447, protocol: TCP}
            {{- end }}
          {{- /* A server of 0.3 or older answers only when it has loaded its state, which may take minutes. */}}
          startupProbe:
            httpGet: {path: /livez, port: status, scheme: HTTPS}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 600
          livenessProbe:
            httpGet: {path: /livez, port: status, scheme: HTTPS}
            initialDelaySeconds: 10
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: status, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{- toYaml .Values.servers.resources | nindent 12 }}
          securityContext: {{- include "sealane.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: state, mountPath: /var/lib/sealane}
            - {name: admin, mountPath: /run/sealane}
            - {name: tmp, mountPath: /tmp}
            {{- if $web.enabled }}
            - {name: web, mountPath: /run/sealane-web, readOnly: true}
            {{- end }}
            {{- if $bundleSecret }}
            - {name: bundles, mountPath: /run/sealane-bundles, readOnly: true}
            {{- end }}
        # Active only while this server is the leader: reconciles Admissions, and renews the backup credentials.
        - name: attend
          image: {{ include "sealane.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - kubernetes
            - attend
            - --secret={{ .Values.federation.secretName }}
            - --admin=/run/sealane/admin
            {{- if $backup.enabled }}
            - --backup-secret=sealane-backup
            {{- end }}
            {{- include "sealane.members" . | trim | nindent 12 }}
          env: {{- include "sealane.place" . | nindent 12 }}
          resources: {{- toYaml ((.Values.attend | default dict).resources | default dict) | nindent 12 }}
          securityContext: {{- include "sealane.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: admin, mountPath: /run/sealane, readOnly: true}
            - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        # The server does not use the API server, so it gets no ServiceAccount token.
        - name: token
          projected:
            defaultMode: 0440
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 3600}
              - configMap:
                  name: kube-root-ca.crt
                  items: [{key: ca.crt, path: ca.crt}]
              - downwardAPI:
                  items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]
        - name: admin
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: tmp
          emptyDir: {sizeLimit: 16Mi}
        {{- if $web.enabled }}
        - name: web
          secret: {secretName: {{ $web.certificateSecret }}, defaultMode: 0440, optional: true}
        {{- end }}
        {{- if $bundleSecret }}
        - name: bundles
          secret: {secretName: {{ $bundleSecret }}, defaultMode: 0440, optional: true}
        {{- end }}
        {{- if not .Values.servers.persistence.enabled }}
        - name: state
          emptyDir: {}
        {{- end }}
      nodeSelector: {{- merge dict (.Values.servers.nodeSelector | default dict) (dict "kubernetes.io/os" "linux") | toYaml | nindent 8 }}
      {{- with .Values.servers.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.servers.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- include "sealane.spread" (dict "root" . "component" "federation" "given" .Values.servers.topologySpreadConstraints) | trim | nindent 8 }}
  {{- if .Values.servers.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: state
        labels: {{- include "sealane.selector" $server | nindent 10 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.servers.persistence.storageClassName }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.servers.persistence.size }}}}
  # The raft log and the Secret outlive the release: together they hold the federation's state.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  # DNS names for the servers, including unready ones: they must reach each other to become ready.
  name: sealane-federation
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $server | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  {{- include "sealane.families" $.Values.servers.listenAddress | nindent 2 }}
  selector: {{- include "sealane.selector" $server | nindent 4 }}
  ports:
    - {name: grpc, port: 7443, targetPort: grpc, protocol: TCP}
    - {name: status, port: 7444, targetPort: status, protocol: TCP}
---
apiVersion: v1
kind: Service
metadata:
  # The status API of any server that is ready.
  name: sealane-status
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $server | nindent 4 }}
spec:
  type: ClusterIP
  {{- include "sealane.families" $.Values.servers.listenAddress | nindent 2 }}
  selector: {{- include "sealane.selector" $server | nindent 4 }}
  ports:
    - {name: status, port: 7444, targetPort: status, protocol: TCP}
{{- if $web.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  # The web UI, for users who sign in.
  name: sealane-web
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $server | nindent 4 }}
spec:
  type: ClusterIP
  {{- include "sealane.families" $.Values.servers.listenAddress | nindent 2 }}
  selector: {{- include "sealane.selector" $server | nindent 4 }}
  ports:
    - {name: https, port: 443, targetPort: web, protocol: TCP}
{{- end }}
{{- if $bundles.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  # The SPIFFE bundle endpoint, for foreign meshes.
  name: sealane-bundles
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $server | nindent 4 }}
  {{- with $bundles.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $bundles.serviceType | default "ClusterIP" }}
  {{- include "sealane.families" $.Values.servers.listenAddress | nindent 2 }}
  selector: {{- include "sealane.selector" $server | nindent 4 }}
  ports:
    - {name: bundles, port: 7447, targetPort: bundles, protocol: TCP}
{{- end }}
{{- if .Values.external.enabled }}
{{- range $index := until (int .Values.servers.replicas) }}
---
apiVersion: v1
kind: Service
metadata:
  # Exposes one server to other clusters.
  name: sealane-federation-{{ $index }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "sealane.labels" $server | nindent 4 }}
  {{- with $.Values.external.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $.Values.external.type }}
  publishNotReadyAddresses: true
  {{- include "sealane.families" $.Values.servers.listenAddress | nindent 2 }}
  selector:
    {{- include "sealane.selector" $server | nindent 4 }}
    statefulset.kubernetes.io/pod-name: sealane-federation-{{ $index }}
  ports:
    {{- $ports := dict }}
    {{- if $.Values.external.nodePorts }}{{ $ports = index $.Values.external.nodePorts $index }}{{ end }}
    - name: grpc
      port: 7443
      targetPort: grpc
      protocol: TCP
      {{- with $ports.grpc }}
      nodePort: {{ . }}
      {{- end }}
    - name: status
      port: 7444
      targetPort: status
      protocol: TCP
      {{- with $ports.status }}
      nodePort: {{ . }}
      {{- end }}
{{- end }}
{{- end }}
{{- if .Values.servers.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: sealane-federation
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $server | nindent 4 }}
spec:
  # With one server unavailable, three or five servers keep a majority.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "sealane.selector" $server | nindent 6 }}
{{- end }}
