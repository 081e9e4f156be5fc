# shellcheck shell=bash disable=SC2154 # `lab` sets the variables
# How the clusters of the lab are made: by kind, in Docker. All that depends on this is here; Sealane's tests run the lab with
# another file in the place of this one.
#
#   clusters_check      refuses to go on where something is missing
#   clusters_create     gives this machine the program $program if it has none, and creates $clusters; if $layout is
#                       `disjoint`, their pods then reach each other
#   clusters_image      gives every cluster the image $image
#   clusters_run        runs a command that finds kubectl, helm, and a context for each cluster
#   clusters_hint       tells people how to reach the clusters
#   clusters_delete     deletes the clusters that were made, all or some, and the image

# Where programs come from that this machine lacks.
kubectl_image=registry.k8s.io/kubectl:v1.37.2@sha256:fe049faa65ae483ac200009a949a68fa4c9985daea12c9cb1195c9c7965301fc
helm_image=alpine/helm:4.3.1@sha256:e3f8d5c462d75470fbb1fce79ad5c20063657096d1f98c0fcea869e2600e2e5e
# The glibc of the Dockerfile's Debian: 2.36.
glibc_minor=36
build_it="build it here (cargo build --profile demo -p sealane) or take that of a release (docs/start/download.md), and name it in SEALANE_BIN"

# Whether a program that the Dockerfile builds runs on this machine.
has_glibc() {
  [[ "$(getconf GNU_LIBC_VERSION 2>/dev/null)" =~ ^glibc\ 2\.([0-9]+) ]] && ((BASH_REMATCH[1] >= glibc_minor))
}

# is_at_least TEXT MAJOR MINOR: whether the first version in a text, such as "kind v0.33.0 go1.26", is that new.
is_at_least() {
  [[ "$1" =~ v([0-9]+)\.([0-9]+) ]] || fail "cannot find a version in '$1'"
  ((BASH_REMATCH[1] > $2 || (BASH_REMATCH[1] == $2 && BASH_REMATCH[2] >= $3)))
}

has_image() { docker image inspect "$1" >/dev/null 2>&1; }

# Refuses versions that the charts do not support, and a kubelet that would not start.
check_versions() {
  local version needs_cgroup_v2=no
  if command -v helm >/dev/null; then
    version="$(helm version --short)"
    is_at_least "$version" 3 16 || fail "Helm $version is too old: install 3.16 or newer"
  fi
  if [[ -n "${SEALANE_NODE_IMAGE:-}" ]]; then
    version="$(docker run --rm --network none --entrypoint cat "$SEALANE_NODE_IMAGE" /kind/version)" ||
      fail "SEALANE_NODE_IMAGE names no node image of kind: $SEALANE_NODE_IMAGE"
    is_at_least "$version" 1 31 || fail "SEALANE_NODE_IMAGE has Kubernetes $version, but Sealane needs 1.31 or newer"
    if is_at_least "$version" 1 35; then needs_cgroup_v2=yes; fi
  else
    # kind 0.24 is the first whose default is Kubernetes 1.31, and kind 0.31 the first with 1.35.
    version="$(kind version)"
    is_at_least "$version" 0 24 || fail "$version creates a Kubernetes older than 1.31: install kind 0.24 or newer"
    if is_at_least "$version" 0 31; then needs_cgroup_v2=yes; fi
  fi
  if [[ "$needs_cgroup_v2" == yes && "$(docker info --format '{{.CgroupVersion}}')" == 1 ]]; then
    fail "Docker uses cgroup v1, on which Kubernetes 1.35 and newer do not start: switch to cgroup v2 (WSL: wsl --update)," \
      "or set SEALANE_NODE_IMAGE=kindest/node:v1.34.0"
  fi
}

clusters_check() {
  local cluster known instances
  [[ "$(uname -s)" == Linux ]] || fail "the lab needs Linux: on macOS, follow docs/start/tutorial.md instead"
  [[ -n "${SEALANE_BIN:-}${SEALANE_IMAGE:-}" ]] || has_glibc ||
    fail "the program sealane of the image needs glibc 2.$glibc_minor or newer, which this machine lacks: $build_it"
  command -v docker >/dev/null || fail "docker is missing: install it (https://docs.docker.com/get-docker)"
  command -v kind >/dev/null || fail "kind is missing: install it (https://kind.sigs.k8s.io/docs/user/quick-start)"
  docker info >/dev/null || fail "docker does not answer: start it, or allow your user to use it"
  [[ "${KIND_EXPERIMENTAL_PROVIDER:-docker}" == docker && "$(docker --version)" == Docker* ]] ||
    fail "the lab does not work with podman or nerdctl: install Docker itself, and unset KIND_EXPERIMENTAL_PROVIDER"
  check_versions
  known="$(kind get clusters 2>/dev/null)" || fail "kind cannot list its clusters: run kind get clusters"
  for cluster in "${clusters[@]}"; do
    if grep -qx "sealane-$cluster" <<<"$known"; then
      fail "there is a kind cluster sealane-$cluster that this lab did not make: if nobody needs it, delete it" \
        "(kind delete cluster --name sealane-$cluster)"
    fi
  done
  instances="$(cat /proc/sys/fs/inotify/max_user_instances 2>/dev/null || echo 512)"
  if ((instances < 512)); then
    say "warning: fs.inotify.max_user_instances is $instances, which may be too little for several clusters. If pods fail with" \
      "\"too many open files\", run: sudo sysctl fs.inotify.max_user_instances=512"
  fi
}

# fetch PROGRAM IMAGE PATH: copies a program out of an image.
fetch() {
  local container copied=yes
  container="$(docker create "$2")"
  docker cp --follow-link "$container:$3" "$state/bin/$1" >/dev/null || copied=no
  docker rm "$container" >/dev/null
  [[ "$copied" == yes ]] || fail "the image $2 has no $3"
}

# Gets the image, and the program in it. That may fail, so it comes before the clusters.
get_image() {
  if [[ -n "${SEALANE_IMAGE:-}" ]]; then
    has_image "$SEALANE_IMAGE" || docker pull "$SEALANE_IMAGE"
    docker tag "$SEALANE_IMAGE" "$image"
  else
    say "Building the image of Sealane. The first time, this compiles everything, which takes about ten minutes on two slow cores."
    # kind loads images of one platform, without attestations.
    DOCKER_BUILDKIT=1 BUILDX_NO_DEFAULT_ATTESTATIONS=1 docker build --build-arg PROFILE=demo --tag "$image" "$root"
  fi
  if [[ ! -e "$program" ]]; then
    fetch sealane "$image" /sealane
    "$program" --version >/dev/null || fail "the program sealane of the image does not run on this machine: $build_it"
  fi
}

clusters_create() {
  local cluster
  get_image
  command -v kubectl >/dev/null || fetch kubectl "$kubectl_image" /bin/kubectl
  command -v helm >/dev/null || fetch helm "$helm_image" /usr/bin/helm
  for cluster in "${clusters[@]}"; do
    # By name, because KIND_CLUSTER_NAME would come before that in the file.
    kind create cluster --name "sealane-$cluster" --config "$here/$layout/$cluster.yaml" \
      --kubeconfig "$state/kubeconfig" --image "${SEALANE_NODE_IMAGE:-}" --wait 180s
    # kind's own context stays, because kind has just told the user about it.
    clusters_run kubectl config set-context "$cluster" --cluster "kind-sealane-$cluster" --user "kind-sealane-$cluster" >/dev/null
    # kind only warns if its wait times out.
    on "$cluster" wait nodes --all --for condition=Ready --timeout 60s >/dev/null ||
      fail "the node of $cluster is not ready. For the cause, run: docker exec sealane-$cluster-control-plane journalctl --unit kubelet"
  done
  if [[ "$layout" == disjoint ]]; then connect; fi
}

# Gives each node a route to the pods of the other clusters.
connect() {
  local from to pods node
  for to in "${clusters[@]}"; do
    pods="$(on "$to" get nodes --output 'jsonpath={.items[0].spec.podCIDR}')"
    node="$(node_address "$to")"
    for from in "${clusters[@]}"; do
      if [[ "$from" != "$to" ]]; then
        docker exec "sealane-$from-control-plane" ip route replace "$pods" via "$node"
      fi
    done
  done
}

clusters_image() {
  local cluster archive="$state/image.tar" platform=()
  # kind imports every platform that an archive names, but Docker's containerd image store has the layers of only one.
  # Docker 28 is the first that can save one platform.
  if [[ "$(docker save --help)" == *--platform* ]]; then
    platform=(--platform "$(docker image inspect --format '{{.Os}}/{{.Architecture}}' "$image")")
  fi
  docker save "${platform[@]}" --output "$archive" "$image"
  for cluster in "${clusters[@]}"; do
    kind load image-archive "$archive" --name "sealane-$cluster"
  done
  rm "$archive"
}

clusters_run() { env KUBECONFIG="$state/kubeconfig" PATH="$PATH:$state/bin" "$@"; }

clusters_hint() {
  say "To look around with kubectl and the contexts ${clusters[*]}:"
  say "  export KUBECONFIG=$state/kubeconfig PATH=\"\$PATH:$state/bin\""
}

clusters_delete() {
  local cluster
  for cluster in "${clusters[@]}"; do
    kind delete cluster --name "sealane-$cluster" --kubeconfig "$state/kubeconfig"
  done
  if has_image "$image"; then docker image rm "$image" >/dev/null; fi
}
