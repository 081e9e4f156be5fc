---
# Source: sealane-federation/templates/founding.yaml
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: sealane-federation
  labels:
    app.kubernetes.io/component: federation
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-federation-0.5.0
description: The servers of a Sealane federation; without a majority of them clusters learn nothing new of each other.
value: 100000000
globalDefault: false
---
# Source: sealane-federation/templates/founding.yaml
# Restricts ports, not sources: agents of other clusters connect from any address, and certificates authenticate them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: sealane-federation
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: federation
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-federation-0.5.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: sealane
      app.kubernetes.io/instance: sealane
      app.kubernetes.io/component: federation
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: 7443, protocol: TCP}
        - {port: 7444, protocol: TCP}

---
# Source: sealane-federation/templates/servers.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: sealane-federation
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: federation
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-federation-0.5.0
spec:
  # With one server unavailable, three or five servers keep a majority.
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: sealane
      app.kubernetes.io/instance: sealane
      app.kubernetes.io/component: federation

---
# Source: sealane-federation/templates/backup.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: sealane-backup
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-federation-0.5.0
  annotations:
    eks.amazonaws.com/role-arn: arn:aws:iam::111122223333:role/sealane-backup
automountServiceAccountToken: false
---
# Source: sealane-federation/templates/founding.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: sealane-federation
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: federation
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-federation-0.5.0
  annotations:
    eks.amazonaws.com/role-arn: arn:aws:iam::111122223333:role/sealane-backup
automountServiceAccountToken: false
---
# Source: sealane-federation/templates/backup.yaml
# The read-only credentials for backups. The leader's pod writes them, and renews them before they expire.
apiVersion: v1
kind: Secret
metadata:
  name: sealane-backup
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-federation-0.5.0
type: Opaque
---
# Source: sealane-federation/templates/founding.yaml
# The federation's identity and root key. The founding server writes this Secret once; a server that finds it filled only
# joins. The chart creates it empty, so that servers need no permission to create Secrets, and marks it as new. No server
# founds a federation without this mark. A Secret that an upgrade creates is not marked, because one existed before. Read
# access to it allows impersonating any member of the federation. Keep a secure copy.
apiVersion: v1
kind: Secret
metadata:
  name: sealane-federation
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: federation
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-federation-0.5.0
  annotations:
    # Neither an uninstall nor a tool that prunes may delete it.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
    sealane.dev/unused: "true"
type: Opaque
---
# Source: sealane-federation/templates/founding.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: sealane-federation
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: federation
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-federation-0.5.0
rules:
  # `sealane kubernetes enter`: reads the Secret; the founding server updates it at the resourceVersion that it read.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [sealane-federation]
    verbs: [get, update]
  # `sealane kubernetes attend`: reconciles Admissions, which let clusters join.
  - apiGroups: [sealane.dev]
    resources: [admissions]
    verbs: [list]
  - apiGroups: [sealane.dev]
    resources: [admissions/status]
    verbs: [patch]
  # `sealane kubernetes attend`: renews the backup credentials.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [sealane-backup]
    verbs: [get, update]
---
# Source: sealane-federation/templates/founding.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: sealane-federation
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: federation
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-federation-0.5.0
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: sealane-federation}
subjects:
  - {kind: ServiceAccount, name: sealane-federation, namespace: sealane-system}
---
# Source: sealane-federation/templates/servers.yaml
apiVersion: v1
kind: Service
metadata:
  # DNS names for the servers, including unready ones: they must reach each other to become ready.
  name: sealane-federation
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: federation
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-federation-0.5.0
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  ipFamilyPolicy: SingleStack
  selector:
    app.kubernetes.io/name: sealane
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/component: federation
  ports:
    - {name: grpc, port: 7443, targetPort: grpc, protocol: TCP}
    - {name: status, port: 7444, targetPort: status, protocol: TCP}
---
# Source: sealane-federation/templates/servers.yaml
apiVersion: v1
kind: Service
metadata:
  # The status API of any server that is ready.
  name: sealane-status
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: federation
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-federation-0.5.0
spec:
  type: ClusterIP
  ipFamilyPolicy: SingleStack
  selector:
    app.kubernetes.io/name: sealane
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/component: federation
  ports:
    - {name: status, port: 7444, targetPort: status, protocol: TCP}
---
# Source: sealane-federation/templates/servers.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: sealane-federation
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: federation
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-federation-0.5.0
spec:
  replicas: 3
  serviceName: sealane-federation
  # Servers must start in parallel: readiness needs a leader, and a leader needs a majority.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: sealane
      app.kubernetes.io/instance: sealane
      app.kubernetes.io/component: federation
  template:
    metadata:
      labels:
        app.kubernetes.io/component: federation
        app.kubernetes.io/instance: sealane
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: sealane
        app.kubernetes.io/part-of: sealane
        app.kubernetes.io/version: 0.5.0
        helm.sh/chart: sealane-federation-0.5.0
    spec:
      serviceAccountName: sealane-federation
      automountServiceAccountToken: false
      priorityClassName: "sealane-federation"
      # A leader first transfers leadership, within 5 s.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Files on a volume stay their owner's alone: Sealane refuses keys that a group may read.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        # Founds the federation (once, on the first server only), or joins the one in the Secret. A server that has its data
        # skips this. Then it writes administrator credentials for `kubectl exec`.
        - name: enter
          image: sealane:0.5.0
          imagePullPolicy: IfNotPresent
          args:
            - kubernetes
            - enter
            - --dir=/var/lib/sealane/server
            - --secret=sealane-federation
            - --trust-domain=sealane.local
            - --admin-out=/run/sealane/admin
            - --server=sealane-federation-0=sealane-federation-0.sealane-federation.sealane-system.svc.cluster.local:7443,sealane-federation-0.sealane-federation.sealane-system.svc.cluster.local:7444
            - --server=sealane-federation-1=sealane-federation-1.sealane-federation.sealane-system.svc.cluster.local:7443,sealane-federation-1.sealane-federation.sealane-system.svc.cluster.local:7444
            - --server=sealane-federation-2=sealane-federation-2.sealane-federation.sealane-system.svc.cluster.local:7443,sealane-federation-2.sealane-federation.sealane-system.svc.cluster.local:7444
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: SEALANE_LOG, value: "info"}
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 100m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: state, mountPath: /var/lib/sealane}
            - {name: admin, mountPath: /run/sealane}
            - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      containers:
        - name: server
          image: sealane:0.5.0
          imagePullPolicy: IfNotPresent
          args:
            - federation
            - run
            - --dir=/var/lib/sealane/server
            - --listen=[::]:7443
            - --status-listen=[::]:7444
            - --metrics-listen=127.0.0.1:7445
            - --certificate-ttl=7d
            - --renew-admin=/run/sealane/admin
            - --log=info
            - --log-format=json
          env:
            # For `kubectl exec … -- /sealane status` and the like.
            - {name: SEALANE_CONTEXT, value: /run/sealane/admin}
          ports:
            - {name: grpc, containerPort: 7443, protocol: TCP}
            - {name: status, containerPort: 7444, protocol: TCP}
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
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 100m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: state, mountPath: /var/lib/sealane}
            - {name: admin, mountPath: /run/sealane}
            - {name: tmp, mountPath: /tmp}
        # Active only while this server is the leader: reconciles Admissions, and renews the backup credentials.
        - name: attend
          image: sealane:0.5.0
          imagePullPolicy: IfNotPresent
          args:
            - kubernetes
            - attend
            - --secret=sealane-federation
            - --admin=/run/sealane/admin
            - --backup-secret=sealane-backup
            - --server=sealane-federation-0=sealane-federation-0.sealane-federation.sealane-system.svc.cluster.local:7443,sealane-federation-0.sealane-federation.sealane-system.svc.cluster.local:7444
            - --server=sealane-federation-1=sealane-federation-1.sealane-federation.sealane-system.svc.cluster.local:7443,sealane-federation-1.sealane-federation.sealane-system.svc.cluster.local:7444
            - --server=sealane-federation-2=sealane-federation-2.sealane-federation.sealane-system.svc.cluster.local:7443,sealane-federation-2.sealane-federation.sealane-system.svc.cluster.local:7444
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: SEALANE_LOG, value: "info"}
          resources:
            limits:
              memory: 128Mi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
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
              app.kubernetes.io/component: federation
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: sealane
              app.kubernetes.io/instance: sealane
              app.kubernetes.io/component: federation
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: state
        labels:
          app.kubernetes.io/name: sealane
          app.kubernetes.io/instance: sealane
          app.kubernetes.io/component: federation
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 8Gi}}
  # The raft log and the Secret outlive the release: together they hold the federation's state.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
---
# Source: sealane-federation/templates/backup.yaml
apiVersion: batch/v1
kind: CronJob
metadata:
  name: sealane-backup
  namespace: sealane-system
  labels:
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-federation-0.5.0
spec:
  schedule: "17 */6 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 600
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    metadata:
      labels:
        app.kubernetes.io/component: backup
        app.kubernetes.io/instance: sealane
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: sealane
        app.kubernetes.io/part-of: sealane
        app.kubernetes.io/version: 0.5.0
        helm.sh/chart: sealane-federation-0.5.0
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 3600
      template:
        metadata:
          labels:
            app.kubernetes.io/component: backup
            app.kubernetes.io/instance: sealane
            app.kubernetes.io/managed-by: Helm
            app.kubernetes.io/name: sealane
            app.kubernetes.io/part-of: sealane
            app.kubernetes.io/version: 0.5.0
            helm.sh/chart: sealane-federation-0.5.0
        spec:
          restartPolicy: Never
          serviceAccountName: sealane-backup
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            # Files on a volume stay their owner's alone: Sealane refuses keys that a group may read.
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          nodeSelector: {kubernetes.io/os: linux}
          containers:
            - name: backup
              image: sealane:0.5.0
              imagePullPolicy: IfNotPresent
              args:
                - backup
                - "s3://acme-backups/sealane"
                - --keep=28
                - --context=/run/sealane/backup
              resources:
                limits:
                  memory: 128Mi
                requests:
                  cpu: 10m
                  memory: 32Mi
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: identity, mountPath: /run/sealane/backup, readOnly: true}
                - {name: tmp, mountPath: /tmp}
          volumes:
            - name: identity
              secret: {secretName: sealane-backup, defaultMode: 0440}
            - name: tmp
              emptyDir: {sizeLimit: 16Mi}
