# Five servers on different nodes: the federation tolerates the loss of any two.
servers:
  replicas: 5
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: sealane
              app.kubernetes.io/component: federation
metrics:
  enabled: true
