# Two agents on two nodes: if one fails, the other becomes the leader and keeps serving proxies and DNS.
agent:
  replicas: 2
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: sealane
              app.kubernetes.io/component: agent
