{{- include "sealane.check" . }}
{{- $agent := dict "root" . "component" "agent" }}
{{- $host := include "sealane.listen" .Values.agent.listenAddress }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: sealane-agent
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $agent | nindent 4 }}
spec:
  replicas: {{ .Values.agent.replicas }}
  serviceName: sealane-agent-pods
  # Replicas start in parallel: the Lease elects the writer.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "sealane.selector" $agent | nindent 6 }}
  template:
    metadata:
      labels: {{- include "sealane.labels" $agent | nindent 8 }}
      {{- with .Values.agent.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: sealane-agent
      automountServiceAccountToken: true
      priorityClassName: {{ include "sealane.priorityClass" . | quote }}
      # The agent serves during the shutdown delay, then exits within 8 s.
      terminationGracePeriodSeconds: {{ add .Values.agent.lingerSeconds 10 }}
      securityContext: {{- include "sealane.podSecurity" . | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: agent
          image: {{ include "sealane.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - agent
            - run
            - --source=kubernetes
            - --dir=/var/lib/sealane
            {{- if not .Values.agent.persistence.enabled }}
            - --ephemeral
            {{- end }}
            {{- if eq .Values.join.method "serviceAccount" }}
            - --join-token-projected=/etc/sealane/join/token
            - --join-cluster={{ .Values.join.cluster }}
            - --join-federation={{ .Values.join.federation }}
            - --join-root={{ .Values.join.root }}
            {{- range .Values.join.servers }}
            - --join-server={{ . }}
            {{- end }}
            {{- else }}
            - --join-token-file=/etc/sealane/join/token
            {{- end }}
            - --listen={{ $host }}:7450
            - --advertise=sealane-agent.{{ .Release.Namespace }}.svc:7450
            - --admin-listen={{ $host }}:7451
            {{- if .Values.dns.enabled }}
            - --dns-listen={{ $host }}:5353
            {{- end }}
            {{- range .Values.agent.allowExternalHosts }}
            - --allow-external-hosts={{ . }}
            {{- end }}
            {{- range .Values.agent.jwksAllowedRanges }}
            - --jwks-allowed-ranges={{ . }}
            {{- end }}
            {{- with .Values.cluster.network }}
            - --network={{ . }}
            {{- end }}
            {{- with .Values.cluster.region }}
            - --region={{ . }}
            {{- end }}
            {{- with .Values.cluster.zone }}
            - --zone={{ . }}
            {{- end }}
            {{- with .Values.cluster.interestSelector }}
            - --interest-selector={{ . }}
            {{- end }}
            {{- if ne (.Values.cluster.traffic | default "local") "local" }}
            - --traffic={{ .Values.cluster.traffic }}
            {{- end }}
            {{- $telemetry := .Values.telemetry | default dict }}
            {{- if not (dig "requestMetrics" true $telemetry) }}
            - --no-request-metrics
            {{- end }}
            {{- if not (dig "configDetails" true $telemetry) }}
            - --no-config-details
            {{- end }}
            {{- if $telemetry.allowTap }}
            - --allow-tap
            {{- end }}
            {{- if ne (dig "accessLog" "requests" "none" $telemetry) "none" }}
            - --access-log={{ $telemetry.accessLog.requests }}
            - --access-log-percent={{ dig "accessLog" "percent" 100 $telemetry }}
            {{- end }}
            {{- with dig "tracing" "endpoint" "" $telemetry }}
            - --otlp-endpoint={{ . }}
            - --trace-percent={{ dig "tracing" "percent" 1 $telemetry }}
            {{- end }}
            {{- range .Values.cluster.gatewayAddresses }}
            - --gateway={{ . }}
            {{- end }}
            {{- with .Values.derivedServices }}
            {{- range $key, $value := .labels }}
            - {{ printf "--service-label=%s=%s" $key $value | quote }}
            {{- end }}
            {{- /* The kubelet would expand $(NAME) as a variable. */}}
            {{- range $key, $value := .annotations }}
            - {{ printf "--service-annotation=%s=%s" $key $value | replace "$(" "$$(" | quote }}
            {{- end }}
            {{- end }}
            {{- with int .Values.agent.lingerSeconds }}
            - --linger={{ . }}s
            {{- end }}
            {{- if .Values.agent.rootSecretName }}
            - --root-dir=/etc/sealane/root
            {{- end }}
            {{- if eq (toString .Values.agent.rootRenewal) "manual" }}
            - --root-renewal=manual
            {{- end }}
            {{- if include "sealane.injection" . }}
            {{- include "sealane.injectionArguments" . | nindent 12 }}
            {{- end }}
            {{- if include "sealane.ingress" . }}
            {{- include "sealane.ingressArguments" . | nindent 12 }}
            {{- end }}
            - --log={{ .Values.agent.log }}
            - --log-format={{ .Values.agent.logFormat }}
            {{- range .Values.agent.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            {{- if include "sealane.injection" . }}
            {{- /* A variable instead of a flag, so that an older agent ignores it. */}}
            - name: SEALANE_AGENT_IMAGE
              value: {{ include "sealane.image" . | quote }}
            {{- end }}
            {{- with include "sealane.postQuantumEnv" . }}
            {{ . }}
            {{- end }}
            {{- with .Values.agent.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.agent.extraEnvFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: proxies, containerPort: 7450, protocol: TCP}
            - {name: admin, containerPort: 7451, protocol: TCP}
            {{- if .Values.dns.enabled }}
            - {name: dns, containerPort: 5353, protocol: UDP}
            - {name: dns-tcp, containerPort: 5353, protocol: TCP}
            {{- end }}
            {{- if include "sealane.injection" . }}
            - {name: webhook, containerPort: 7452, protocol: TCP}
            {{- end }}
          # Agents of the first version do not respond while they wait to join, which may take an hour.
          startupProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 1
            timeoutSeconds: 2
          resources: {{- toYaml .Values.agent.resources | nindent 12 }}
          securityContext: {{- include "sealane.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: state, mountPath: /var/lib/sealane}
            - {name: join-token, mountPath: /etc/sealane/join, readOnly: true}
            {{- if .Values.agent.rootSecretName }}
            - {name: root, mountPath: /etc/sealane/root, readOnly: true}
            {{- end }}
            - {name: tmp, mountPath: /tmp}
      volumes:
        {{- with .Values.agent.rootSecretName }}
        - name: root
          secret: {secretName: {{ . }}, defaultMode: 0400}
        {{- end }}
        - name: join-token
          {{- if eq .Values.join.method "serviceAccount" }}
          projected:
            defaultMode: 0400
            sources:
              - serviceAccountToken:
                  path: token
                  audience: {{ .Values.join.federation | quote }}
                  expirationSeconds: {{ int .Values.join.tokenExpirationSeconds }}
          {{- else }}
          # It may be deleted once the cluster has joined.
          secret: {secretName: {{ .Values.joinToken.secretName }}, optional: true, defaultMode: 0400}
          {{- end }}
        - name: tmp
          emptyDir: {sizeLimit: 16Mi}
        {{- if not .Values.agent.persistence.enabled }}
        - name: state
          emptyDir: {}
        {{- end }}
      nodeSelector: {{- include "sealane.nodeSelector" .Values.agent | nindent 8 }}
      {{- with .Values.agent.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.agent.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- include "sealane.spread" (dict "root" . "component" "agent" "given" .Values.agent.topologySpreadConstraints) | trim | nindent 8 }}
  {{- if .Values.agent.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: state
        labels: {{- include "sealane.selector" $agent | nindent 10 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.agent.persistence.storageClassName }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.agent.persistence.size }}}}
  # The volume's data belongs to one cluster membership, so it is deleted with the release.
  # Scaling keeps it, because it has the only copy of the replica's observed calls.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Retain}
  {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  # The Service through which proxies reach an agent.
  name: sealane-agent
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $agent | nindent 4 }}
spec:
  type: ClusterIP
  {{- include "sealane.families" .Values.agent.listenAddress | nindent 2 }}
  selector: {{- include "sealane.selector" $agent | nindent 4 }}
  ports:
    - {name: proxies, port: 7450, targetPort: proxies, protocol: TCP}
---
apiVersion: v1
kind: ConfigMap
metadata:
  # The agent's replicas share their proxies' caller reports in this ConfigMap.
  name: sealane-agent-reports
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $agent | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  # DNS names for the replicas.
  name: sealane-agent-pods
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $agent | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  {{- include "sealane.families" .Values.agent.listenAddress | nindent 2 }}
  selector: {{- include "sealane.selector" $agent | nindent 4 }}
  ports:
    - {name: proxies, port: 7450, targetPort: proxies, protocol: TCP}
    - {name: admin, port: 7451, targetPort: admin, protocol: TCP}
{{- if .Values.dns.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  # The cluster's DNS forwards `clusterset.local` to this Service, unless it serves that zone itself.
  name: sealane-dns
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" (dict "root" . "component" "dns") | nindent 4 }}
spec:
  type: ClusterIP
  {{- with .Values.dns.service.clusterIP }}
  clusterIP: {{ . | quote }}
  {{- else }}
  {{- include "sealane.families" .Values.agent.listenAddress | nindent 2 }}
  {{- end }}
  selector: {{- include "sealane.selector" $agent | nindent 4 }}
  ports:
    - {name: dns, port: 53, targetPort: dns, protocol: UDP}
    - {name: dns-tcp, port: 53, targetPort: dns-tcp, protocol: TCP}
{{- end }}
{{- if .Values.agent.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: sealane-agent
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $agent | nindent 4 }}
spec:
  maxUnavailable: 1
  # An unready pod must not block a node drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "sealane.selector" $agent | nindent 6 }}
{{- end }}
