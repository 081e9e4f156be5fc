#!/usr/bin/env bash
# Runs the commands of the manual's Kubernetes pages as the pages have them, in the lab after its demo. It ends with no Sealane
# in east. A page is tested here if a line that begins with `run` or `leave` has its file name.
#
# The argument is a folder with one file for each command, PAGE.NUMBER.sh. The script deletes the file of each command that it
# runs, or leaves out for a reason. The test fails if a file remains.
set -euo pipefail

commands="$1"
root="$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)"
work="$(mktemp -d)"
trap 'end_forwards; rm -rf "$work"' EXIT
# What the reader writes in the place of the pages' examples, as commands of sed.
# shellcheck disable=SC2016 # the command expands it
names=(-e 's|--values …|--reuse-values|' -e 's|pod/cart-0|deployment/cart|' -e 's|~/.kube/config|"$KUBECONFIG"|')

# An answer that is an error, or empty, is a failure.
names+=(-e 's|curl -s |curl -sf |' -e 's|jq \.dns|jq -e .dns|' -e "s|inject-status}'|& \| grep injected|")

end_forwards() {
  local job
  for job in $(jobs -p); do kill "$job" 2>/dev/null || true; done
  wait
}

# of PAGE [PATTERN]: the files of the page's commands that match, in the order of the page.
of() {
  grep -lE -e "${2:-.}" "$commands/$1".*.sh || {
    echo "$1.md has no command left that matches ${2:-.}" >&2
    return 1
  }
}

# run PAGE [PATTERN]: runs them. Like a person, it tries again what came too early.
run() {
  local files file text end
  files="$(of "$@")"
  for file in $files; do
    text="$(sed "${names[@]}" "$file")" end=$((SECONDS + 120))
    echo "[$SECONDS s] $1.md: $text"
    until eval "$text"; do
      ((SECONDS < end)) || {
        echo "this command of $1.md does not succeed: $text" >&2
        exit 1
      }
      sleep 2
    done
    rm "$file"
  done
  end_forwards
}

# leave PAGE PATTERN REASON: does not run them.
leave() {
  local files
  files="$(of "$1" "$2")"
  # shellcheck disable=SC2086 # a word for each file
  rm $files
}

# What the reader has: a checkout with the program, and a context `hub`.
cd "$work"
mkdir -p target/release
ln -s "$SEALANE_BIN" target/release/sealane
cp -r "$root/charts" .
sed -i 's/^  tag: ""/  tag: lab/' charts/*/values.yaml
cp "$KUBECONFIG" kubeconfig
export KUBECONFIG="$work/kubeconfig" PATH="$work/target/release:$PATH"
user="$(kubectl config view --output 'jsonpath={.contexts[?(@.name=="east")].context.user}')"
kubectl config set-context hub --cluster east --user "$user"
kubectl config use-context east
# first_yaml PART/PAGE: the first object that the page shows.
first_yaml() { awk '/^```yaml/ {inside = 1; next} inside && /^```/ {exit} inside' "$root/docs/$1.md"; }
first_yaml start/quick-start >export.yaml
kubectl --context west -n shop create deployment frontend --image nicolaka/netshoot:v0.15 -- sleep infinity

leave clouds 'terraform|use-context' "they need a cloud"
leave kind 'kind create' "they need Docker"
leave kind 'KUBECONFIG=' "the lab of the tests is in another folder"
leave kind 'kind-configs/lab' "the test runs them around this script"
leave moving '-n (shop|istio-system) |sealane.yaml|label namespace' "routes/guides/moving.rs takes these steps"
leave moving 'subctl' "it needs Submariner"
leave kubernetes 'cargo ' "the lab has built its image from the program of the tests"
leave join-errors 'east.token|delete (secret|pod)' "the lab's clusters have no join token. Only agents outside of pods join again in tests"
leave kubernetes 'helm install|create secret|token create' "installed.rs takes these steps"
leave gitops 'helm (install|template)|create namespace' "installed.rs and rendered.rs take these steps"
leave gitops 'cluster add east --(jwks|oidc-issuer)' "values.rs and joining.rs take these steps"
leave servers 'server remove|helm upgrade' "they need five servers, or new addresses. Only servers outside of pods are removed in tests"
leave servers 'pvc|delete pod |scale|recover|--for=delete' "they need a lost volume: see lost_volume.rs"
leave upgrade 'federation install|cluster add' "the quick start runs the same commands"
leave upgrade-0.2 'gateway.token|pod sealane-gateway-0' "they need the first version, which upgrade.rs has"
leave sidecars 'cluster add' "the page's helm command makes the same change"
leave uninstall 'clusterrole' "the lab does not set rbac.coreDNS.create"

# A federation that works.
run quick-start
run kubernetes '^sealane federation install'
run moving 'export.yaml|explain'
run upgrade 'upgrade --check'
run kind
run clouds
shopt -s expand_aliases
run kubernetes '^alias'
run kubernetes
run gitops '(wait|get) admission'
run servers
run export
run failover
run export-errors
run objects
run first-steps
first_yaml guides/access | kubectl apply -f -
run access
names+=(-e "s|web-0|$(kubectl -n shop get pods --selector app=cart --output 'jsonpath={.items[0].metadata.name}')|")
names+=(-e "s|10.96.0.53|$(kubectl -n sealane-system get service sealane-dns --output 'jsonpath={.spec.clusterIP}')|")
run dns 'dns plan|dns apply|helm'
run dns 'nslookup|7451'
run upgrade-0.2
run upgrade
run sidecars 'get '
run sidecar-errors
run sidecars
run mesh
run networks
run gateways

# East leaves. Then it joins again as a cluster does that had Submariner.
run moving 'jq '
run gitops 'delete admission'
unalias sealane
run uninstall 'cluster remove|uninstall sealane-cluster|dns undo|sealane uninstall'
run dns
run uninstall 'uninstall sealane-crds'
names+=(-e "s|cluster add .*|& --values $root/kind-configs/image.yaml|")
run moving
kubectl -n shop wait serviceexport/cart --for=condition=Ready --timeout=120s
run uninstall
