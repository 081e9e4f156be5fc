mcs:
  # -- Whether to install ServiceExport and ServiceImport (multicluster.x-k8s.io). `auto` installs them unless another
  # installer owns them or their schema is newer. `always` installs them, but fails instead of downgrading the schema. `never`
  # skips them
  install: auto
about:
  # -- Whether to install ClusterProperty (about.k8s.io): `auto`, `always` or `never`, as above
  install: auto
sealane:
  # -- Whether to install the kinds of sealane.dev: `auto`, `always` or `never`, as above
  install: auto

job:
  # -- Whether a Job installs the CRDs where Helm cannot ask the cluster which ones it has, as in `helm template` and Argo CD.
  # Without the Job, the CRDs themselves are rendered there, and replace any others, even newer ones
  enabled: true
  # -- The Job's node selector
  nodeSelector: {}
  # -- The pods' tolerations
  tolerations: []

image:
  # -- The registry of the Job's image; empty for the container runtime's default
  registry: ""
  # -- The image's path in the registry; empty for `sealane`
  repository: ""
  # -- The tag; empty for the chart's appVersion
  tag: ""
  # -- The image digest, `sha256:…`; overrides the tag
  digest: ""
  # -- The image pull policy: `Always`, `IfNotPresent` or `Never`
  pullPolicy: IfNotPresent
  # -- Image pull Secrets, as a list of `{name: …}`
  pullSecrets: []

# -- Labels for every object of the chart
commonLabels: {}

# -- Whether this cluster is OpenShift: `auto`, `always` or `never`. On OpenShift, the chart lets the cluster choose the pods'
# user id. `auto` cannot see the cluster in `helm template`
openshift: auto

global:
  # -- The registry for the images of all Sealane charts, such as `registry.example.org`; overrides `image.registry`
  imageRegistry: ""
