---
# Source: sealane-cluster/templates/priorityclass.yaml
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: sealane-cluster
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-cluster-0.5.0
description: Sealane's agent and gateway; without them a cluster imports and exports nothing new.
value: 100000000
globalDefault: false

---
# Source: sealane-cluster/templates/networkpolicy.yaml
# Ingress rules only. Egress is not restricted, because the chart cannot know the addresses of the API server and the
# federation servers. Kubelet probes are always allowed.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: sealane-agent
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-cluster-0.5.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: sealane
      app.kubernetes.io/instance: sealane
      app.kubernetes.io/component: agent
  policyTypes: [Ingress]
  ingress:
    # Proxies and gateways of this cluster.
    - from: [{namespaceSelector: {}}]
      ports:
        - {port: 7450, protocol: TCP}
    # The cluster's DNS, and direct DNS clients.
    - ports:
        - {port: 5353, protocol: UDP}
        - {port: 5353, protocol: TCP}

---
# Source: sealane-cluster/templates/agent.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: sealane-agent
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-cluster-0.5.0
spec:
  maxUnavailable: 1
  # An unready pod must not block a node drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: sealane
      app.kubernetes.io/instance: sealane
      app.kubernetes.io/component: agent

---
# Source: sealane-cluster/templates/rbac.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: sealane-agent
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-cluster-0.5.0
# The pod spec requests its token explicitly.
automountServiceAccountToken: false
---
# Source: sealane-cluster/templates/agent.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  # The agent's replicas share their proxies' caller reports in this ConfigMap.
  name: sealane-agent-reports
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-cluster-0.5.0
---
# Source: sealane-cluster/templates/rbac.yaml
# Each rule has its reason beside it. RBAC.md lists the same rules, and a test compares them. This role has no access to
# Secrets: the Role below covers those in sealane-system.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sealane-agent
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-cluster-0.5.0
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
# Source: sealane-cluster/templates/rbac.yaml
# Tenants: users who can view a namespace can read its exports, imports and policies.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sealane-view
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-cluster-0.5.0
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceexports, serviceimports]
    verbs: [get, list, watch]
  - apiGroups: [sealane.dev]
    resources: [accesspolicies, egresspolicies, trafficpolicies, foreignservices]
    verbs: [get, list, watch]

---
# Source: sealane-cluster/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: sealane-agent
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-cluster-0.5.0
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: sealane-agent}
subjects:
  - {kind: ServiceAccount, name: sealane-agent, namespace: sealane-system}
---
# Source: sealane-cluster/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: sealane-agent
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-cluster-0.5.0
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
# Source: sealane-cluster/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: sealane-agent
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-cluster-0.5.0
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: sealane-agent}
subjects:
  - {kind: ServiceAccount, name: sealane-agent, namespace: sealane-system}
---
# Source: sealane-cluster/templates/agent.yaml
apiVersion: v1
kind: Service
metadata:
  # The Service through which proxies reach an agent.
  name: sealane-agent
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-cluster-0.5.0
spec:
  type: ClusterIP
  ipFamilyPolicy: SingleStack
  selector:
    app.kubernetes.io/name: sealane
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/component: agent
  ports:
    - {name: proxies, port: 7450, targetPort: proxies, protocol: TCP}
---
# Source: sealane-cluster/templates/agent.yaml
apiVersion: v1
kind: Service
metadata:
  # DNS names for the replicas.
  name: sealane-agent-pods
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-cluster-0.5.0
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  ipFamilyPolicy: SingleStack
  selector:
    app.kubernetes.io/name: sealane
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/component: agent
  ports:
    - {name: proxies, port: 7450, targetPort: proxies, protocol: TCP}
    - {name: admin, port: 7451, targetPort: admin, protocol: TCP}
---
# Source: sealane-cluster/templates/agent.yaml
apiVersion: v1
kind: Service
metadata:
  # The cluster's DNS forwards `clusterset.local` to this Service, unless it serves that zone itself.
  name: sealane-dns
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: dns
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-cluster-0.5.0
spec:
  type: ClusterIP
  ipFamilyPolicy: SingleStack
  selector:
    app.kubernetes.io/name: sealane
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/component: agent
  ports:
    - {name: dns, port: 53, targetPort: dns, protocol: UDP}
    - {name: dns-tcp, port: 53, targetPort: dns-tcp, protocol: TCP}
---
# Source: sealane-cluster/templates/agent.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: sealane-agent
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-cluster-0.5.0
spec:
  replicas: 1
  serviceName: sealane-agent-pods
  # Replicas start in parallel: the Lease elects the writer.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: sealane
      app.kubernetes.io/instance: sealane
      app.kubernetes.io/component: agent
  template:
    metadata:
      labels:
        app.kubernetes.io/component: agent
        app.kubernetes.io/instance: sealane
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: sealane
        app.kubernetes.io/part-of: sealane
        app.kubernetes.io/version: 0.5.0
        helm.sh/chart: sealane-cluster-0.5.0
    spec:
      serviceAccountName: sealane-agent
      automountServiceAccountToken: true
      priorityClassName: "sealane-cluster"
      # The agent serves during the shutdown delay, then exits within 8 s.
      terminationGracePeriodSeconds: 20
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Files on a volume stay their owner's alone: Sealane refuses keys that a group may read.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: agent
          image: sealane:0.5.0
          imagePullPolicy: IfNotPresent
          args:
            - agent
            - run
            - --source=kubernetes
            - --dir=/var/lib/sealane
            - --ephemeral
            - --join-token-file=/etc/sealane/join/token
            - --listen=[::]:7450
            - --advertise=sealane-agent.sealane-system.svc:7450
            - --admin-listen=[::]:7451
            - --dns-listen=[::]:5353
            - --linger=10s
            - --log=info
            - --log-format=json
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
          ports:
            - {name: proxies, containerPort: 7450, protocol: TCP}
            - {name: admin, containerPort: 7451, protocol: TCP}
            - {name: dns, containerPort: 5353, protocol: UDP}
            - {name: dns-tcp, containerPort: 5353, protocol: TCP}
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
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 50m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: state, mountPath: /var/lib/sealane}
            - {name: join-token, mountPath: /etc/sealane/join, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: join-token
          # It may be deleted once the cluster has joined.
          secret: {secretName: sealane-join-token, optional: true, defaultMode: 0400}
        - name: tmp
          emptyDir: {sizeLimit: 16Mi}
        - name: state
          emptyDir: {}
      nodeSelector:
        kubernetes.io/os: linux
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: sealane
              app.kubernetes.io/instance: sealane
              app.kubernetes.io/component: agent
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: sealane
              app.kubernetes.io/instance: sealane
              app.kubernetes.io/component: agent
---
# Source: sealane-cluster/templates/node-admission-policy.yaml
# In node mode the agent may patch pods/status. RBAC cannot limit that to fields, so it includes every pod's labels, addresses and
# readiness. This policy allows only what node mode writes. It exists without node mode too, because that role may stay behind.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: sealane-node
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-cluster-0.5.0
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
      expression: request.userInfo.username == 'system:serviceaccount:sealane-system:sealane-agent'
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
# Source: sealane-cluster/templates/node-admission-policy.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: sealane-node
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-cluster-0.5.0
spec:
  policyName: sealane-node
  validationActions: [Deny]
