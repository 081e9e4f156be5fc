# No volumes, for clusters without a StorageClass and for trials. Data is lost with its pod.
agent:
  persistence: {enabled: false}
