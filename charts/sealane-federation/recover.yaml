# Makes a federation of one server from the one volume that is left, where a majority of the servers is lost for good:
# docs/operate/servers.md says what comes before and after.
apiVersion: v1
kind: Pod
metadata:
  name: sealane-recover
  namespace: sealane-system
spec:
  # Once: what it says tells how to go on.
  restartPolicy: Never
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    # On OpenShift, leave out these three: the cluster chooses them.
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    # Sealane refuses keys that a group may read.
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: recover
      # The image that the servers have.
      image: sealane:0.5.0
      args: [federation, recover, --dir=/var/lib/sealane/server, --force-new-cluster]
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: state, mountPath: /var/lib/sealane}
  volumes:
    - name: state
      # The volume that is left.
      persistentVolumeClaim: {claimName: state-sealane-federation-1}
