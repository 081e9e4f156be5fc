# Redis with a Sentinel in each pod: two pods in west, and one in east. Replace ${CLUSTER} and ${REPLICAS} for each cluster.
apiVersion: v1
kind: Service
metadata: {name: redis, namespace: data}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: redis}
  ports:
    - {name: redis, port: 6379}
    - {name: sentinel, port: 26379}
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: redis, namespace: data}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: redis, namespace: data}
spec:
  replicas: ${REPLICAS}
  serviceName: redis
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: redis}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
  template:
    metadata:
      labels: {app: redis}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      containers:
        - name: redis
          image: sealane.test/databases:1
          imagePullPolicy: IfNotPresent
          volumeMounts: [{name: data, mountPath: /data}]
          command: [sh, -euc]
          args:
            - |
              zone=redis.data.svc.clusterset.local
              if [ ! -f /data/redis.conf ]; then
                printf '%s\n' 'dir /data' 'appendonly yes' 'protected-mode no' 'repl-diskless-sync-delay 0' \
                  "replica-announce-ip $HOSTNAME.${CLUSTER}.$zone" >/data/redis.conf
                [ "$HOSTNAME.${CLUSTER}" = redis-0.west ] || echo "replicaof redis-0.west.$zone 6379" >>/data/redis.conf
              fi
              exec redis-server /data/redis.conf
        - name: sentinel
          image: sealane.test/databases:1
          imagePullPolicy: IfNotPresent
          volumeMounts: [{name: data, mountPath: /data}]
          command: [sh, -euc]
          args:
            - |
              zone=redis.data.svc.clusterset.local
              if [ ! -f /data/sentinel.conf ]; then
                printf '%s\n' 'dir /data' 'protected-mode no' \
                  'sentinel resolve-hostnames yes' 'sentinel announce-hostnames yes' \
                  "sentinel announce-ip $HOSTNAME.${CLUSTER}.$zone" "sentinel monitor main redis-0.west.$zone 6379 2" \
                  'sentinel down-after-milliseconds main 5000' 'sentinel failover-timeout main 20000' >/data/sentinel.conf
              fi
              # Sentinel does not start while a name in its configuration has no address.
              for name in $(grep -o "[a-z0-9.-]*$zone" /data/sentinel.conf); do
                until getent hosts "$name"; do sleep 1; done
              done
              exec redis-sentinel /data/sentinel.conf
