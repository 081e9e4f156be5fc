{{- if .Values.gateway.enabled }}
{{- $gateway := dict "root" . "component" "gateway" }}
{{- /* An upgrade that reuses the values of an earlier chart has none of these. */}}
{{- $replicas := .Values.gateway.replicas | default 2 }}
{{- $linger := int (ternary .Values.gateway.lingerSeconds 10 (hasKey .Values.gateway "lingerSeconds")) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: sealane-gateway
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $gateway | nindent 4 }}
# Gateways have no API server permissions. Their pods get a token that only the agent accepts.
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: sealane-gateway
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $gateway | nindent 4 }}
spec:
  replicas: {{ $replicas }}
  strategy:
    type: RollingUpdate
    # A new gateway must be ready before an old one terminates.
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  # An old gateway stays this long, until the agent routes calls to the new one and kube-proxy on every node knows it.
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "sealane.selector" $gateway | nindent 6 }}
  template:
    metadata:
      labels: {{- include "sealane.labels" $gateway | nindent 8 }}
        # The shortest value among the gateways limits how long callers keep a session through them.
        sealane.dev/drain-seconds: {{ .Values.gateway.drainSeconds | quote }}
      {{- with .Values.gateway.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: sealane-gateway
      automountServiceAccountToken: false
      priorityClassName: {{ include "sealane.priorityClass" . | quote }}
      # A terminating gateway accepts connections during the shutdown delay, drains them, and exits soon after.
      terminationGracePeriodSeconds: {{ add $linger .Values.gateway.drainSeconds 5 }}
      securityContext: {{- include "sealane.podSecurity" . | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: gateway
          image: {{ include "sealane.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - proxy
            - --role=gateway
            - --service-account-token-file=/etc/sealane/identity/token
            - --agent-root-file=/etc/sealane/identity/roots.pem
            - --agent=sealane-agent.{{ .Release.Namespace }}.svc:7450
            - --inbound={{ include "sealane.listen" .Values.gateway.listenAddress }}:15443
            - --admin={{ include "sealane.listen" .Values.gateway.listenAddress }}:15100
            {{- with $linger }}
            - --linger={{ . }}s
            {{- end }}
            - --drain-timeout={{ .Values.gateway.drainSeconds }}s
            {{- range .Values.gateway.proxyProtocolFrom }}
            - --proxy-protocol-from={{ . }}
            {{- end }}
            {{- if .Values.gateway.exitCertificates }}
            - --exit-certificates=/etc/sealane/exits
            {{- end }}
            - --log={{ .Values.gateway.log }}
            - --log-format={{ .Values.gateway.logFormat }}
            {{- range .Values.gateway.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          {{- with include "sealane.postQuantumEnv" . }}
          env: {{- . | nindent 12 }}
          {{- end }}
          # It also listens on ports 20000 to 32767 for this cluster's pods: one for each port of an import.
          ports:
            - {name: gateway, containerPort: 15443, protocol: TCP}
            - {name: admin, containerPort: 15100, protocol: TCP}
          # A gateway may have to wait for an agent to issue its first certificate.
          startupProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{- toYaml .Values.gateway.resources | nindent 12 }}
          securityContext: {{- include "sealane.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: identity, mountPath: /etc/sealane/identity, readOnly: true}
            {{- if .Values.gateway.exitCertificates }}
            - {name: exits, mountPath: /etc/sealane/exits, readOnly: true}
            {{- end }}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: identity
          projected:
            defaultMode: 0400
            sources:
              # The agent accepts this audience only from its own gateways.
              - serviceAccountToken: {path: token, audience: sealane.dev/gateway, expirationSeconds: 3600}
              # The agent creates it once the cluster has joined; the pod waits until then.
              - configMap:
                  name: sealane-roots
                  items:
                    - {key: roots.pem, path: roots.pem}
        {{- with .Values.gateway.exitCertificates }}
        - name: exits
          projected:
            defaultMode: 0400
            sources:
              {{- range . }}
              - secret:
                  name: {{ .secretName | quote }}
                  # A missing Secret fails only its own exit, and does not stop the gateway.
                  optional: true
                  items:
                    - {key: tls.crt, path: {{ .service }}/tls.crt}
                    - {key: tls.key, path: {{ .service }}/tls.key}
              {{- end }}
        {{- end }}
        - name: tmp
          emptyDir: {sizeLimit: 16Mi}
      nodeSelector: {{- include "sealane.nodeSelector" .Values.gateway | nindent 8 }}
      {{- with .Values.gateway.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.gateway.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- include "sealane.spread" (dict "root" . "component" "gateway" "given" .Values.gateway.topologySpreadConstraints) | trim | nindent 8 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: sealane-gateway
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $gateway | nindent 4 }}
spec:
  # A single replica may be evicted, so that it does not block a node drain.
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "sealane.selector" $gateway | nindent 6 }}
---
apiVersion: v1
kind: Service
metadata:
  name: sealane-gateway
  namespace: {{ .Release.Namespace }}
  labels: {{- include "sealane.labels" $gateway | nindent 4 }}
  {{- with .Values.gateway.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.gateway.service.type }}
  {{- include "sealane.families" .Values.gateway.listenAddress | nindent 2 }}
  {{- if ne .Values.gateway.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.gateway.service.externalTrafficPolicy }}
  {{- end }}
  selector: {{- include "sealane.selector" $gateway | nindent 4 }}
  ports:
    - name: gateway
      port: {{ .Values.gateway.service.port }}
      targetPort: gateway
      protocol: TCP
      {{- /* A ClusterIP Service must not set this field, but a release that changes to ClusterIP still has the value. */}}
      {{- if and .Values.gateway.service.nodePort (ne .Values.gateway.service.type "ClusterIP") }}
      nodePort: {{ .Values.gateway.service.nodePort }}
      {{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace "sealane-gateway" }}
{{- if eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" .) $.Release.Name }}
---
# Keeps an earlier chart's gateway unchanged. Helm would delete it at once; the agent deletes it when the gateways above are
# ready. The agent identifies it by the annotation, which a rollback to the earlier chart removes.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: sealane-gateway
  namespace: {{ $.Release.Namespace }}
  labels: {{- toYaml .metadata.labels | nindent 4 }}
  annotations: {sealane.dev/former-gateway: "true"}
spec: {{- toYaml .spec | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}
