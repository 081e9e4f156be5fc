{{- /*
With the failure policy Ignore, the API server admits a pod that no agent has seen. These admission policies deny such a pod if an
enforced policy selects it. Their parameters are the AccessPolicies and EgressPolicies themselves, so they need no agent.
cluster-agent/inject/src/proxy_requirement.rs has the same rule for the pods that an agent sees.
*/}}
{{- if and (include "sealane.injection" .) .Values.rbac.create }}
{{- if eq (.Values.injection.failurePolicy | default "Ignore") "Ignore" }}
{{- $labels := include "sealane.labels" (dict "root" . "component" "injection") }}
{{- range $short, $kind := dict "access" "AccessPolicy" "egress" "EgressPolicy" }}
{{- $name := printf "sealane-require-proxy-%s" $short }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  # With Fail, the API server would deny all pods while it does not know the CRD.
  failurePolicy: Ignore
  paramKind: {apiVersion: sealane.dev/v1alpha1, kind: {{ $kind }}}
  matchConstraints:
    resourceRules:
      - operations: [CREATE]
        apiGroups: [""]
        apiVersions: [v1]
        resources: [pods]
    namespaceSelector:
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: NotIn, values: {{ list "kube-system" $.Release.Namespace | uniq | toJson }}}
  matchConditions:
    # The webhook gives a pod one of the first two annotations. A manual sidecar has the third, and a mirror pod the last.
    - name: missed-the-webhook
      expression: >-
        !has(object.metadata.annotations)
        || !['sealane.dev/inject-status', 'sealane.dev/node-proxy', 'sealane.dev/inbound-port', 'kubernetes.io/config.mirror']
        .exists(key, key in object.metadata.annotations)
    - name: can-be-injected
      expression: >-
        !(has(object.spec.hostNetwork) && object.spec.hostNetwork)
        && !(has(object.spec.os) && object.spec.os.name == 'windows')
        && !(has(object.spec.initContainers) && object.spec.initContainers.exists(c, c.name == 'sealane-proxy'))
    - name: is-not-a-dry-run-of-the-agent
      expression: >-
        !(has(request.dryRun) && request.dryRun
        && has(object.metadata.annotations) && 'sealane.dev/dry-run' in object.metadata.annotations)
  variables:
    - name: labels
      expression: "dyn(object.metadata.?labels.orValue({}))"
    # The pod's labels decide whether it gets a proxy, or else its namespace's.
    - name: deciding
      expression: >-
        'sealane.dev/mesh' in variables.labels || 'sealane.dev/inject' in variables.labels
        ? variables.labels : dyn(namespaceObject.metadata.labels)
    - name: requestsProxy
      expression: >-
        'sealane.dev/mesh' in variables.deciding ? variables.deciding['sealane.dev/mesh'] != 'disabled'
        {{- if eq $kind "AccessPolicy" }}
        : 'sealane.dev/inject' in variables.deciding && variables.deciding['sealane.dev/inject'] == 'enabled'
        {{- else }}
        : false
        {{- end }}
    - name: isEnforced
      expression: >-
        {{- if eq $kind "AccessPolicy" }}
        has(params.spec) && !has(params.spec.targetRef) && (params.spec.?mtls.orValue('') == 'Strict'
        || has(params.spec.rules) && params.spec.?mode.orValue('') != 'Audit')
        {{- else }}
        params.?spec.?mode.orValue('') != 'Audit'
        {{- end }}
    - name: matchLabels
      expression: "dyn(params.?spec.?podSelector.?matchLabels.orValue({}))"
    - name: isSelected
      expression: >-
        variables.matchLabels.all(key, key in variables.labels && variables.labels[key] == variables.matchLabels[key])
        && params.?spec.?podSelector.?matchExpressions.orValue([]).all(e,
        (e.key in variables.labels && (e.operator in ['Exists', 'DoesNotExist'] || variables.labels[e.key] in e.values))
        == (e.operator in ['Exists', 'In']))
  validations:
    - expression: "!(variables.requestsProxy && variables.isEnforced && variables.isSelected)"
      reason: Forbidden
      messageExpression: >-
        'the pod would get no proxy: no agent of Sealane answered the injection webhook. It needs one, because the enforced
        {{ $kind }} ' + string(params.metadata.namespace) + '/' + string(params.metadata.name) + ' selects it'
{{- range $scope := tuple "namespace" "cluster" }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}-{{ $scope }}
  labels: {{- $labels | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
  paramRef:
    {{- if eq $scope "cluster" }}
    namespace: {{ $.Release.Namespace }}
    {{- end }}
    selector: {}
    parameterNotFoundAction: Allow
{{- end }}
{{- end }}
{{- end }}
{{- end }}
