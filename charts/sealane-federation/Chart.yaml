apiVersion: v2
name: sealane-federation
description: The servers of a Sealane federation. They store the exports of all clusters, and send each cluster its imports.
type: application
# The charts and the product have one version: `version` and `appVersion` change together.
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.31.0-0"
annotations:
  licenses: Apache-2.0
