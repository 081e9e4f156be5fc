# Writes increasing numbers to each system, and appends those that were acknowledged to /tmp/SYSTEM.
apiVersion: v1
kind: Pod
metadata: {name: writer, namespace: data}
spec:
  terminationGracePeriodSeconds: 0
  containers:
    - name: writer
      image: sealane.test/databases:1
      imagePullPolicy: IfNotPresent
      command: [sh, -uc]
      args:
        - |
          zone=data.svc.clusterset.local.
          write_etcd() {
            curl -sSf -m 5 -o /dev/null "etcd.$zone:2379/v3/kv/put" -d "{\"key\": \"$(echo "$1" | base64)\"}"
          }
          write_postgresql() {
            timeout 5 psql -q -h "postgresql-0.west.postgresql.$zone" -U postgres -c "insert into writes values ($1)"
          }
          write_redis() {
            primary="$(timeout 5 redis-cli -h "redis.$zone" -p 26379 sentinel get-master-addr-by-name main | head -n 1)"
            [ "$(timeout 5 redis-cli -h "$primary" sadd writes "$1")" = 1 ]
          }
          for system in etcd postgresql redis; do
            touch "/tmp/$system"
            for number in $(seq 100000); do
              if "write_$system" "$number"; then echo "$number" >>"/tmp/$system"; fi
              sleep 0.5
            done &
          done
          wait
