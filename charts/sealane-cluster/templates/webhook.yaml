{{- /* The sidecar injection settings. `injection` is missing if an upgrade reuses an earlier chart's values. */}}
{{- define "sealane.injection" -}}
{{- if (.Values.injection | default dict).enabled -}}
true
{{- end -}}
{{- end -}}

{{- /* Resource quantities as an argument: cpu=10m,memory=24Mi. */}}
{{- define "sealane.amounts" -}}
{{- $amounts := list -}}
{{- range $name, $amount := . -}}
{{- $amounts = append $amounts (printf "%s=%v" $name $amount) -}}
{{- end -}}
{{- join "," $amounts -}}
{{- end -}}

{{- /* The agent's arguments. */}}
{{- define "sealane.injectionArguments" -}}
{{- $injection := .Values.injection -}}
- --inject-listen={{ include "sealane.listen" .Values.agent.listenAddress }}:7452
- --sidecar-image={{ include "sealane.image" . }}
- --sidecar-pull-policy={{ .Values.image.pullPolicy }}
{{- /* An upgrade that reuses the values of an earlier chart has none of these. The agent's own defaults are the same. */}}
{{- with $injection.resources }}
- --sidecar-requests={{ include "sealane.amounts" .requests }}
- --sidecar-limits={{ include "sealane.amounts" .limits }}
{{- end }}
{{- if eq ($injection.unknownDestinations | default "forward") "refuse" }}
- --mesh-unknown-destinations=refuse
{{- end }}
{{- if include "sealane.nodeProxy" . }}
- --node-proxy
{{- end }}
{{- range $injection.serviceRanges }}
- --service-range={{ . }}
{{- end }}
{{- end -}}

{{- if include "sealane.injection" . }}
{{- $labels := include "sealane.labels" (dict "root" . "component" "injection") }}
{{- /*
Each label has its own configuration. A rollback deletes a configuration, but a server-side apply cannot remove a single webhook
whose caBundle the agent owns.
*/}}
{{- range $name := tuple "sealane-injection" "sealane-mesh" }}
{{- $requested := list "{key: sealane.dev/inject, operator: In, values: [enabled]}" "{key: sealane.dev/mesh, operator: DoesNotExist}" }}
{{- if eq $name "sealane-mesh" }}
{{- /* Unknown values reach the agent too, which reports them. */}}
{{- $requested = list "{key: sealane.dev/mesh, operator: Exists}" "{key: sealane.dev/mesh, operator: NotIn, values: [disabled]}" }}
{{- end }}
{{- /*
AKS's admissions enforcer extends namespaceSelector and becomes its field manager. Helm 4 applies server-side, and fails if it
states another value. The annotation keeps the enforcer away. Where it owns the field already, the live value is rendered.
*/}}
{{- $enforced := dict }}
{{- $live := lookup "admissionregistration.k8s.io/v1" "MutatingWebhookConfiguration" "" $name }}
{{- range dig "metadata" "managedFields" list $live }}
{{- if eq .manager "admissionsenforcer" }}
{{- range $live.webhooks }}
{{- $_ := set $enforced .name .namespaceSelector }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
  annotations: {admissions.enforcer/disabled: "true"}
webhooks:
  # At most one of all these webhooks matches a pod: by the pod's labels, else by its namespace's. The agent writes the caBundle.
  {{- range $who := tuple "pods" "namespaces" }}
  - name: {{ $who }}.sealane.dev
    admissionReviewVersions: [v1]
    sideEffects: None
    timeoutSeconds: 3
    failurePolicy: {{ $.Values.injection.failurePolicy | default "Ignore" }}
    # Another webhook may add containers later. A sidecar that captures inbound connections must serve their probes.
    reinvocationPolicy: IfNeeded
    clientConfig:
      service: {name: sealane-webhook, namespace: {{ $.Release.Namespace }}, port: 443, path: /}
    rules:
      - operations: [CREATE]
        apiGroups: [""]
        apiVersions: [v1]
        resources: [pods]
        scope: Namespaced
    {{- with get $enforced (printf "%s.sealane.dev" $who) }}
    namespaceSelector: {{- toYaml . | nindent 6 }}
    {{- else }}
    namespaceSelector:
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: NotIn, values: {{ list "kube-system" $.Release.Namespace | uniq | toJson }}}
        {{- if eq $who "namespaces" }}
        {{- range $requested }}
        - {{ . }}
        {{- end }}
        {{- end }}
    {{- end }}
    objectSelector:
      matchExpressions:
        {{- if eq $who "namespaces" }}
        - {key: sealane.dev/inject, operator: DoesNotExist}
        - {key: sealane.dev/mesh, operator: DoesNotExist}
        {{- else }}
        {{- range $requested }}
        - {{ . }}
        {{- end }}
        {{- end }}
    matchConditions:
      # A pod restored from a saved manifest may contain another cluster's sidecar. A manually added sidecar is not changed.
      - name: has-no-sidecar-or-an-injected-one
        expression: >-
          !has(object.spec.initContainers) || !object.spec.initContainers.exists(c, c.name == 'sealane-proxy')
          || (has(object.metadata.annotations) && 'sealane.dev/inject-status' in object.metadata.annotations)
      - name: is-not-a-dry-run-of-the-agent
        expression: >-
          !(has(request.dryRun) && request.dryRun
          && has(object.metadata.annotations) && 'sealane.dev/dry-run' in object.metadata.annotations)
  {{- end }}
---
{{- end }}
apiVersion: v1
kind: Service
metadata:
  # The Service of the injection webhook.
  name: sealane-webhook
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  type: ClusterIP
  {{- include "sealane.families" .Values.agent.listenAddress | nindent 2 }}
  selector: {{- include "sealane.selector" (dict "root" . "component" "agent") | nindent 4 }}
  ports:
    - {name: webhook, port: 443, targetPort: webhook, protocol: TCP}
{{- if .Values.rbac.create }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sealane-injection
  labels: {{- $labels | nindent 4 }}
rules:
  # Injection: a dry run checks that the API server admits the pod with a sidecar. The policy below allows the agent only dry
  # runs.
  - apiGroups: [""]
    resources: [pods]
    verbs: [create]
  # Injection: the sidecar's requests and limits must fit those of the namespace.
  - apiGroups: [""]
    resources: [limitranges, resourcequotas]
    verbs: [list]
  # Injection: the caBundle with which the API server verifies the agent.
  - apiGroups: [admissionregistration.k8s.io]
    resources: [mutatingwebhookconfigurations]
    resourceNames: [sealane-injection, sealane-mesh]
    verbs: [get, patch]
  # Roots: for sidecars, in their own namespaces. Server-side apply names the object that it creates.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [sealane-roots]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: sealane-injection
  labels: {{- $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: sealane-injection}
subjects:
  - {kind: ServiceAccount, name: sealane-agent, namespace: {{ .Release.Namespace }}}
---
# RBAC cannot distinguish a dry run from a real create, and creating pods gives access to every Secret. This policy allows
# only dry runs.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: sealane-injection
  labels: {{- $labels | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - operations: [CREATE]
        apiGroups: [""]
        apiVersions: [v1]
        resources: [pods]
  matchConditions:
    - name: is-the-agent
      expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:sealane-agent'
  validations:
    - expression: has(request.dryRun) && request.dryRun
      message: Sealane's agent may make pods only as a trial (dry run)
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: sealane-injection
  labels: {{- $labels | nindent 4 }}
spec:
  policyName: sealane-injection
  validationActions: [Deny]
---
# Agents treat a pod with the annotation sealane.dev/injected-mesh as meshed. The webhooks see neither all pods nor updates.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: sealane-mesh
  labels: {{- $labels | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - operations: [CREATE, UPDATE]
        apiGroups: [""]
        apiVersions: [v1]
        resources: [pods]
  matchConditions:
    - name: has-or-had-the-annotation
      expression: >-
        (has(object.metadata.annotations) && 'sealane.dev/injected-mesh' in object.metadata.annotations)
        || (oldObject != null && has(oldObject.metadata.annotations)
        && 'sealane.dev/injected-mesh' in oldObject.metadata.annotations)
  variables:
    - name: hadAnnotation
      expression: >-
        oldObject != null && has(oldObject.metadata.annotations)
        && 'sealane.dev/injected-mesh' in oldObject.metadata.annotations
  validations:
    - expression: >-
        variables.hadAnnotation || (has(object.spec.initContainers)
        && object.spec.initContainers.exists(c, c.name == 'sealane-proxy' && has(c.args) && '--mesh' in c.args))
      message: only Sealane's webhook sets the annotation sealane.dev/injected-mesh; use the label sealane.dev/mesh=sidecar
    - expression: >-
        !variables.hadAnnotation || (has(object.metadata.annotations)
        && 'sealane.dev/injected-mesh' in object.metadata.annotations
        && object.metadata.annotations['sealane.dev/injected-mesh'] == oldObject.metadata.annotations['sealane.dev/injected-mesh'])
      message: the annotation sealane.dev/injected-mesh cannot be removed or changed; change the label and replace the pod
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: sealane-mesh
  labels: {{- $labels | nindent 4 }}
spec:
  policyName: sealane-mesh
  validationActions: [Deny]
{{- end }}
{{- end }}
