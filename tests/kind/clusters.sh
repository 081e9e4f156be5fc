# shellcheck shell=bash disable=SC2154 # `lab` sets the variables
# Stands in the place of kind-configs/clusters.sh in tests, which run the lab on clusters of docs/contributing/test-clusters.md. CLUSTERS and
# IMAGE name the programs that make clusters and images.

clusters_check() { [[ -x "$CLUSTERS" && -x "$IMAGE" ]] || fail "CLUSTERS and IMAGE name no programs"; }

clusters_create() {
  local topology=--networks
  [[ "$layout" == overlapping ]] || topology=--flat
  "$CLUSTERS" up "${#clusters[@]}" --bare "$topology" --dual-stack none
}

clusters_image() {
  "$IMAGE" build --binary "$program" --tag "docker.io/library/$image" --out "$state/image.tar"
  "$CLUSTERS" images load "$state/image.tar"
  rm "$state/image.tar"
}

clusters_run() { "$CLUSTERS" exec -- "$@"; }

clusters_hint() { :; }

clusters_delete() { "$CLUSTERS" down; }
