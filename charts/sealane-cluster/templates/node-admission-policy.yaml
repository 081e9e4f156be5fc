{{- if .Values.rbac.create }}
{{- $labels := include "sealane.labels" (dict "root" . "component" "agent") }}
# In node mode the agent may patch pods/status. RBAC cannot limit that to fields, so it includes every pod's labels, addresses and
# readiness. This policy allows only what node mode writes. It exists without node mode too, because that role may stay behind.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: sealane-node
  labels: {{- $labels | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - operations: [UPDATE]
        apiGroups: [""]
        apiVersions: [v1]
        resources: [pods/status]
  matchConditions:
    - name: is-the-agent
      expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:sealane-agent'
  # Each list has the old and the new value. They are compared as maps, which also covers the fields of later Kubernetes versions.
  variables:
    - name: metadata
      expression: "[dyn(oldObject.metadata), dyn(object.metadata)]"
    - name: status
      expression: "[dyn(oldObject.status), dyn(object.status)]"
    - name: labels
      expression: "variables.metadata.map(side, has(side.labels) ? side.labels : {})"
    - name: annotations
      expression: "variables.metadata.map(side, has(side.annotations) ? side.annotations : {})"
    - name: conditions
      expression: "variables.status.map(side, has(side.conditions) ? side.conditions : [])"
    - name: isDrainingSupervisor
      expression: >-
        request.namespace == 'sealane-node' && 'app.kubernetes.io/component' in variables.labels[1]
        && variables.labels[1]['app.kubernetes.io/component'] == 'node-proxy-draining'
  validations:
    - expression: >-
        variables.labels.all(side, side.all(key, (key == 'app.kubernetes.io/component' && variables.isDrainingSupervisor)
        || variables.labels.all(other, key in other && other[key] == side[key])))
      message: Sealane's agent may change a pod's labels only to mark a pod of the node proxy as draining
    - expression: >-
        variables.annotations.all(side, side.all(key, key == 'sealane.dev/node-proxy'
        || variables.annotations.all(other, key in other && other[key] == side[key])))
      message: Sealane's agent may change no annotation of a pod except sealane.dev/node-proxy
    - expression: >-
        variables.metadata.all(side, side.all(key, key in ['labels', 'annotations', 'managedFields', 'resourceVersion']
        || variables.metadata.all(other, key in other && other[key] == side[key])))
      message: Sealane's agent may change no metadata of a pod except its own label and annotation
    - expression: >-
        variables.conditions[0].filter(condition, condition.type != 'sealane.dev/NodeProxy')
        == variables.conditions[1].filter(condition, condition.type != 'sealane.dev/NodeProxy')
        && variables.status.all(side, side.all(key, key == 'conditions'
        || variables.status.all(other, key in other && other[key] == side[key])))
      message: Sealane's agent may change nothing in a pod's status except the condition sealane.dev/NodeProxy
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: sealane-node
  labels: {{- $labels | nindent 4 }}
spec:
  policyName: sealane-node
  validationActions: [Deny]
{{- end }}
