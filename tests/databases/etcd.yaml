# etcd with peer TLS: two members in west, and one in east. Replace ${CLUSTER} and ${REPLICAS} for each cluster.
# The Secret etcd-peers has ca.crt, and for each member a certificate and a key for its name.
apiVersion: v1
kind: Service
metadata: {name: etcd, namespace: data}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: etcd}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: etcd, namespace: data}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: etcd, namespace: data}
spec:
  replicas: ${REPLICAS}
  serviceName: etcd
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: etcd}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
  template:
    metadata:
      labels: {app: etcd}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      volumes:
        - {name: tls, secret: {secretName: etcd-peers}}
      containers:
        - name: etcd
          image: sealane.test/databases:1
          imagePullPolicy: IfNotPresent
          volumeMounts: [{name: data, mountPath: /data}, {name: tls, mountPath: /tls}]
          command: [sh, -euc]
          args:
            - |
              member="$HOSTNAME.${CLUSTER}" zone=etcd.data.svc.clusterset.local peers=
              for peer in etcd-0.west etcd-1.west etcd-0.east; do peers="$peers,$peer=https://$peer.$zone:2380"; done
              exec etcd --name="$member" --data-dir=/data/etcd --initial-cluster="${peers#,}" \
                --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls="http://$member.$zone:2379" \
                --listen-peer-urls=https://0.0.0.0:2380 --initial-advertise-peer-urls="https://$member.$zone:2380" \
                --peer-trusted-ca-file=/tls/ca.crt --peer-cert-file="/tls/$member.crt" --peer-key-file="/tls/$member.key" \
                --peer-client-cert-auth --peer-skip-client-san-verification \
                --heartbeat-interval=250 --election-timeout=2500
