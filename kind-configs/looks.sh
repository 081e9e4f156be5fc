# shellcheck shell=bash disable=SC2154 # `lab` sets the variables
# What the clusters of the lab say of themselves, and what is taken from them for a while.
#
# Functions that check something print what they saw, and succeed if it is what they want.

# node_address CLUSTER: where other clusters reach its node.
node_address() {
  on "$1" get nodes --output 'jsonpath={.items[0].status.addresses[?(@.type=="InternalIP")].address}'
}

# addresses CLUSTER: the addresses of its running pods, sorted.
addresses() {
  local each='jsonpath={range .items[*]}{.status.podIP}{"\n"}{end}'
  on "$1" get pods --all-namespaces --field-selector=status.phase=Running --output "$each" | sort -u
}

# stands CLUSTER STANDING: whether the federation's servers say this of it.
stands() {
  local said
  said="$(sealane --federation-context "$hub" clusters "$1" --output json | awk -F '"' '$2 == "standing" && !seen++ {print $4}')" || return
  echo "$1 is $said"
  [[ "$said" == "$2" ]]
}

# has_no_import CLUSTER SERVICE
has_no_import() {
  local found
  found="$(on "$1" --namespace shop get serviceimport "$2" --ignore-not-found --output=name)" || return
  echo "there is ${found:-none}"
  [[ -z "$found" ]]
}

# exporters CLUSTER SERVICE NAMES: whether the cluster imports the service from exactly these clusters.
exporters() {
  local found
  found="$(on "$1" --namespace shop get serviceimport "$2" --output 'jsonpath={.status.clusters[*].cluster}')" || return
  echo "it is exported by $found"
  [[ "$(tr ' ' '\n' <<<"$found" | sort)" == "$(tr ' ' '\n' <<<"$3" | sort)" ]]
}

# connections CLUSTER APPLICATION DIRECTION FIELD...: a line with these fields for each good connection of shop/echo that the
# application's sidecar remembers, oldest first.
connections() {
  local cluster="$1" application="$2" direction="$3"
  shift 3
  on "$cluster" --namespace shop exec "deployment/$application" --container app -- \
    /sealane call 127.0.0.1:15020 --path /connections |
    awk -v direction="$direction" -v fields="$*" '
      BEGIN { count = split(fields, field, " ") }
      /": / {
        at = index($0, "\": ")
        key = substr($0, 1, at - 1); sub(/^ *"/, "", key)
        value = substr($0, at + 3); sub(/,$/, "", value); gsub(/^"|"$/, "", value)
        seen[key] = value
      }
      /^  }/ {
        good = seen["result"] == "closed" || seen["result"] == "active"
        if (good && seen["direction"] == direction && seen["service"] == "shop/echo") {
          line = seen[field[1]]
          for (i = 2; i <= count; i++) line = line " " seen[field[i]]
          print line
        }
        split("", seen)
      }'
}

# says LINE COMMAND...: whether a command prints this line, once or more often, and no other.
says() {
  local expected="$1" said
  shift
  said="$("$@" | sort -u)" || return
  echo "$said"
  [[ "$said" == "$expected" ]]
}

# includes LINE COMMAND...: whether a command prints this line among others.
includes() {
  local expected="$1" said
  shift
  said="$("$@" | sort -u)" || return
  echo "$said"
  grep -qxF -- "$expected" <<<"$said"
}

# passes PLACE: whether a new call of shop/echo from east goes to this address.
passes() {
  local last
  call east echo >/dev/null || return
  last="$(connections east client outbound upstream | tail -n 1)" || return
  echo "it goes to $last"
  [[ "$last" == "$1" ]]
}

# recorded FOUND BYTES: whether the recorder says this of its text, after at least so many bytes.
recorded() {
  local said bytes
  said="$(on west --namespace shop logs recorder --tail=1)" || return
  echo "$said"
  bytes="${said##*bytes=}"
  [[ "$said" == *"found=$1" ]] && ((${bytes%% *} >= $2))
}

# Gives the gateways of west their own address back.
unrecord() {
  on west --namespace sealane-system annotate service/sealane-gateway sealane.dev/gateway-address- >/dev/null
  on west --namespace shop delete pod/recorder service/recorder --ignore-not-found >/dev/null
}

# away CLUSTER NAMESPACE WORKLOAD LABEL: stops all pods of a workload until `back`, and waits until they are gone.
away() {
  stop "$1" "$2" "$3"
  gone "$1" "$2" "$4"
}

# stop CLUSTER NAMESPACE WORKLOAD: begins to stop all pods of a workload, until `back`.
stop() {
  local replicas
  replicas="$(on "$1" --namespace "$2" get "$3" --output 'jsonpath={.spec.replicas}')"
  # Written down first: whoever interrupts the demo gets them back, too.
  echo "$1 $2 $3 $replicas" >>"$state/away"
  on "$1" --namespace "$2" scale "$3" --replicas=0 >/dev/null
}

# gone CLUSTER NAMESPACE LABEL: waits until there is no pod with the label.
gone() { on "$1" --namespace "$2" wait --for=delete pod --selector="$3" --timeout=120s >/dev/null; }

# Starts everything again that is away, in the order in which it was stopped, and waits until it is ready.
back() {
  local cluster namespace workload replicas
  [[ -e "$state/away" ]] || return 0
  while read -r cluster namespace workload replicas <&3; do
    # Pods that start while no agent answers have no sidecar.
    [[ "$namespace" != shop ]] || wait_until 120 "new pods of $cluster get a sidecar" injects "$cluster"
    on "$cluster" --namespace "$namespace" scale "$workload" --replicas="$replicas" >/dev/null
    on "$cluster" --namespace "$namespace" rollout status "$workload" --timeout=240s >/dev/null
  done 3<"$state/away"
  rm "$state/away"
}
