# PostgreSQL: the primary in west, and a synchronous standby in east. Replace ${CLUSTER} for each cluster.
# It trusts every client, which only a test may do.
apiVersion: v1
kind: Service
metadata: {name: postgresql, namespace: data}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: postgresql}
  ports:
    - {name: postgresql, port: 5432}
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: postgresql, namespace: data}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgresql, namespace: data}
spec:
  replicas: 1
  serviceName: postgresql
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: postgresql}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
  template:
    metadata:
      labels: {app: postgresql}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      containers:
        - name: postgresql
          image: sealane.test/databases:1
          imagePullPolicy: IfNotPresent
          volumeMounts: [{name: data, mountPath: /data}]
          command: [sh, -euc]
          args:
            - |
              export PGDATA=/data/postgresql
              primary=postgresql-0.west.postgresql.data.svc.clusterset.local
              if [ ! -d "$PGDATA" ]; then
                rm -rf /data/new
                if [ "${CLUSTER}" = west ]; then
                  initdb --pgdata=/data/new --auth=trust --no-sync
                  printf 'host all all all trust\nhost replication all all trust\n' >>/data/new/pg_hba.conf
                  echo 'create table writes (number bigint primary key)' | postgres --single -D /data/new postgres
                else
                  until pg_basebackup --pgdata=/data/new --write-recovery-conf --checkpoint=fast \
                    --dbname="host=$primary user=postgres connect_timeout=5"; do sleep 1; done
                fi
                mv /data/new "$PGDATA"
              fi
              chmod 700 "$PGDATA"
              # Kubernetes stops a container with SIGTERM, at which PostgreSQL would wait for all clients. SIGINT ends their sessions.
              postgres -c listen_addresses='*' -c unix_socket_directories=/tmp -c synchronous_standby_names='*' \
                -c wal_keep_size=256MB -c wal_retrieve_retry_interval=1s &
              trap 'kill -INT $!; wait $!' TERM
              wait $!
