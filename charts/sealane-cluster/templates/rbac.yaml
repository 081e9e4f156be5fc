{{- $labels := include "sealane.labels" (dict "root" . "component" "agent") }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: sealane-agent
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
# The pod spec requests its token explicitly.
automountServiceAccountToken: false
{{- if .Values.rbac.create }}
---
# Each rule has its reason beside it. RBAC.md lists the same rules, and a test compares them. This role has no access to
# Secrets: the Role below covers those in sealane-system.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sealane-agent
  labels: {{- $labels | nindent 4 }}
rules:
  # Source: the locality and identity of endpoints.
  - apiGroups: [""]
    resources: [nodes, pods]
    verbs: [list, watch]
  # Identity: verifies the ServiceAccount token with which a proxy requests its certificate.
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
  # Source: the namespaces that this cluster has.
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [list, watch]
  # Source: exported Services. Sink: writes an import's derived Service by server-side apply; deletes it with the import, or
  # to recreate it with its address.
  - apiGroups: [""]
    resources: [services]
    verbs: [get, list, watch, create, patch, delete]
  # The cluster's Service CIDRs. Sink: allocates an eighth of them to endpoints in other networks. Injection: sidecars capture
  # connections to them.
  - apiGroups: [networking.k8s.io]
    resources: [servicecidrs]
    verbs: [list]
  # Source: the endpoints of exported Services. Sink: writes the slices for other clusters' endpoints by server-side apply;
  # deletes them when a cluster stops exporting.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [get, list, watch, create, patch, delete]
  {{- if include "sealane.openshift" . }}
  # Sink: OpenShift requires this for slices with addresses in its own pod and Service ranges.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices/restricted]
    verbs: [create]
  {{- end }}
  # Source: the tenants' exports. Sink: reads one again after a conflict on its conditions. The agent never creates, changes
  # or deletes one.
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceexports]
    verbs: [get, list, watch]
  # Sink: the conditions Valid, Ready and Conflict.
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceexports/status]
    verbs: [patch]
  # Sink: creates an import with the first export, and deletes it with the last.
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceimports]
    verbs: [get, list, watch, create, patch, delete]
  # Sink: the exporting clusters, and the condition Ready.
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceimports/status]
    verbs: [patch]
  # Source: access and egress policies. Sink: reads one if its conditions differ from the last write.
  - apiGroups: [sealane.dev]
    resources: [accesspolicies, egresspolicies]
    verbs: [get, list, watch]
  # Sink: the conditions Accepted, Enforced and CallersRefused.
  - apiGroups: [sealane.dev]
    resources: [accesspolicies/status, egresspolicies/status]
    verbs: [patch]
  # Source: routes, the grants for their backends, and traffic policies. The pre-delete Job gets each to remove its status.
  - apiGroups: [gateway.networking.k8s.io]
    resources: [httproutes, grpcroutes, tcproutes, tlsroutes]
    verbs: [get, list, watch]
  - apiGroups: [gateway.networking.k8s.io]
    resources: [referencegrants]
    verbs: [list, watch]
  - apiGroups: [sealane.dev]
    resources: [trafficpolicies, foreignmeshes, foreignservices]
    verbs: [get, list, watch]
  # Sink: the conditions of routes, traffic policies and foreign objects.
  - apiGroups: [gateway.networking.k8s.io]
    resources: [httproutes/status, grpcroutes/status, tcproutes/status, tlsroutes/status]
    verbs: [patch]
  - apiGroups: [sealane.dev]
    resources: [trafficpolicies/status, foreignmeshes/status, foreignservices/status]
    verbs: [patch]
  # Sink: the cluster's name and federation; a different value is never overwritten. The pre-delete Job deletes them.
  # resourceNames cannot restrict create.
  - apiGroups: [about.k8s.io]
    resources: [clusterproperties]
    verbs: [create]
  - apiGroups: [about.k8s.io]
    resources: [clusterproperties]
    resourceNames: [cluster.clusterset.k8s.io, clusterset.k8s.io]
    verbs: [get, patch, delete]
  # Roots: the root certificates with which proxies verify their agent. The agent lists only ConfigMaps of this name,
  # including stale ones.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [sealane-roots]
    verbs: [list, patch, delete]
  # Sink: Events on exports and imports.
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: sealane-agent
  labels: {{- $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: sealane-agent}
subjects:
  - {kind: ServiceAccount, name: sealane-agent, namespace: {{ .Release.Namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: sealane-agent
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
rules:
  # Lease: leader election. resourceNames cannot restrict create.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [sealane-agent]
    verbs: [get, update]
  # Key store: the cluster's membership and CA, created once and read by every replica.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [sealane-agent-identity, sealane-agent-ca, sealane-agent-foreign-bundles]
    verbs: [get, update]
  # Roots: for the gateways in the agent's namespace. Server-side apply names the object that it creates.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [sealane-roots]
    verbs: [create]
  # Reports: the caller reports that replicas share. The chart creates the ConfigMap.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [sealane-agent-reports]
    verbs: [get, patch]
  # Deletes an earlier chart's gateway when its replacements and the agents are ready: `helm upgrade --wait` waits for all of
  # them.
  - apiGroups: [apps]
    resources: [deployments]
    resourceNames: [sealane-gateway]
    verbs: [get]
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [sealane-gateway]
    verbs: [get, delete]
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [sealane-agent]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: sealane-agent
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: sealane-agent}
subjects:
  - {kind: ServiceAccount, name: sealane-agent, namespace: {{ .Release.Namespace }}}
{{- end }}
{{- if .Values.rbac.aggregate.view }}
---
# Tenants: users who can view a namespace can read its exports, imports and policies.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sealane-view
  labels:
    {{- $labels | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceexports, serviceimports]
    verbs: [get, list, watch]
  - apiGroups: [sealane.dev]
    resources: [accesspolicies, egresspolicies, trafficpolicies, foreignservices]
    verbs: [get, list, watch]
{{- end }}
{{- if .Values.rbac.aggregate.edit }}
---
# Tenants: users who can edit a namespace can write its exports and policies. Only the agent writes imports.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sealane-edit
  labels:
    {{- $labels | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
rules:
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceexports]
    verbs: [create, update, patch, delete, deletecollection]
  - apiGroups: [sealane.dev]
    resources: [accesspolicies, egresspolicies, trafficpolicies, foreignservices]
    verbs: [create, update, patch, delete, deletecollection]
{{- end }}
{{- /* If an upgrade reuses an earlier chart's values, `coreDNS` is missing or has only the keys set now. */}}
{{- $coreDNS := .Values.rbac.coreDNS | default dict }}
{{- if $coreDNS.create }}
---
# CoreDNS: reads these to serve `clusterset.local`. Without this permission, that server block answers no query. The block
# outlives an uninstall, so the role stays until it is deleted by hand.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sealane-coredns
  labels: {{- $labels | nindent 4 }}
  annotations: {{- include "sealane.kept" . | nindent 4 }}
rules:
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceimports]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: sealane-coredns
  labels: {{- $labels | nindent 4 }}
  annotations: {{- include "sealane.kept" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: sealane-coredns}
subjects:
  - kind: ServiceAccount
    name: {{ $coreDNS.serviceAccount | default "coredns" }}
    namespace: {{ $coreDNS.namespace | default "kube-system" }}
{{- end }}
