# shellcheck shell=bash disable=SC2154 # `lab` sets the variables
# `lab demo`: the scenario of `sealane demo`, in Kubernetes clusters. A line marked `ok` is printed only after it was checked.

demo() {
  trap restore EXIT
  restore
  step "Every cluster is a member of the federation, and runs a client with a sidecar"
  local cluster
  applications
  for cluster in "${clusters[@]}"; do
    unpublish "$cluster" echo
    unpublish "$cluster" cart
    wait_until 60 "the federation hears $cluster" stands "$cluster" live
  done
  proved "the federation's servers hear the agents of ${clusters[*]}"
  exported
  identities
  if [[ "$layout" == overlapping ]]; then
    through_gateways
    encrypted
  else
    directly
  fi
  local_first
  without_servers
  without_agent
  without_cluster
  unexported
  trap - EXIT
  step "Everything above was checked in the running clusters."
}

# Ends what an earlier run left, or this one where it fails.
restore() {
  back
  unrecord
}

# Every cluster but west, which is the one that is called and that fails.
others() { printf '%s\n' "${clusters[@]}" | grep -vx west; }

exported() {
  local cluster begun
  step "An export in west becomes callable from the other clusters"
  for cluster in $(others); do wait_until 60 "$cluster has no import of shop/echo" has_no_import "$cluster" echo; done
  proved "before the export, no other cluster knows shop/echo"
  begun=$SECONDS
  publish west echo
  for cluster in $(others); do
    wait_until 180 "shop/echo answers $cluster" answers "$cluster" echo west/echo
    proved "a pod of $cluster gets an answer from west/echo, $((SECONDS - begun)) s after the export"
  done
}

identities() {
  local client=spiffe://east.sealane.local/ns/shop/sa/client echo=spiffe://west.sealane.local/ns/shop/sa/echo
  step "Both sides know each other's SPIFFE ID from the certificates of the connection"
  all_answer east echo 2 west/echo
  wait_until 10 "east's sidecar names both" says "$client $echo" connections east client outbound local_identity peer_identity
  proved "east's sidecar: it is $client, the peer is $echo"
  wait_until 10 "west's sidecar names both" includes "$echo $client" connections west echo inbound local_identity peer_identity
  proved "west's sidecar: it is $echo, the peer is $client"
}

through_gateways() {
  local shared
  step "Clusters with the same pod addresses connect through gateways"
  shared="$(comm -12 <(addresses east) <(addresses west) | sed -n 1p)"
  [[ -n "$shared" ]] || fail "no running pods of east and west have the same address"
  proved "east and west both have a running pod with the address $shared"
  wait_until 10 "all calls take the gateway" says gateway connections east client outbound path
  proved "every connection from east to shop/echo went through west's gateway"
}

directly() {
  step "Clusters whose pods reach each other connect directly"
  wait_until 10 "all calls go directly" says direct connections east client outbound path
  proved "every connection from east to shop/echo went to the pod, none through a gateway"
}

# A pod takes the place of west's gateways for a while, passes everything on to them, and looks for a text in it.
encrypted() {
  local marker="marker-$RANDOM$RANDOM$RANDOM" place number
  step "The way to west's gateways carries only encrypted data: every byte there is recorded"
  place="$(node_address west):31444"
  sed "s/MARKER/$marker/" "$here/recorder.yaml" | on west apply --filename - >/dev/null
  on west --namespace shop wait --for=condition=Ready pod/recorder --timeout=60s >/dev/null
  on west --namespace sealane-system annotate --overwrite service/sealane-gateway "sealane.dev/gateway-address=$place" >/dev/null
  wait_until 60 "calls pass the recorder" passes "$place"
  for number in 1 2 3 4 5 6 7 8 9 10; do
    call east echo --marker "$marker" >/dev/null || fail "call $number was not answered"
  done
  # The recorder looks once a second.
  sleep 2
  wait_until 30 "the recorder has heard the calls" recorded false 5000
  proved "ten requests carried a marker, which is not in the bytes that were recorded"
  # This request is not encrypted, so the gateway refuses it.
  on west --namespace shop exec deployment/client --container app -- \
    /sealane call recorder.shop.svc.cluster.local.:15443 --marker "$marker" >/dev/null 2>&1 || true
  wait_until 10 "the recorder finds what is not encrypted" recorded true 1
  proved "to check the recorder: it finds the marker in one request that is not encrypted"
  unrecord
}

local_first() {
  local calls said="$state/calls"
  step "Calls prefer the local cluster, and fail over: east and west both export shop/cart"
  publish east cart
  publish west cart
  wait_until 60 "east imports shop/cart of both" exporters east cart "east west"
  wait_until 180 "shop/cart answers" answers east cart east/cart
  all_answer east cart 2 east/cart
  proved "every answer comes from the pod in east"
  call east cart --seconds 45 >"$said" &
  calls=$!
  away east shop deployment/cart app=cart
  wait_until 40 "west answers" answers east cart west/cart
  proved "the pod in east is taken away, and west answers"
  back
  wait_until 60 "east answers again" answers east cart east/cart
  proved "the pod in east is back, and answers again"
  wait "$calls" || fail "the calls in the meantime broke off: $(cat "$said")"
  if ! grep -q '^west/cart ' "$said" || ! grep -qx 'failed 0' "$said"; then fail "the calls in the meantime: $(cat "$said")"; fi
  proved "calls in the meantime, by who answered: $(tr '\n' ' ' <"$said")"
  rm "$said"
}

without_servers() {
  step "All federation servers are stopped, and traffic continues"
  away "$hub" sealane-system statefulset/sealane-federation app.kubernetes.io/component=federation
  all_answer east echo 5 west/echo
  proved "for 5 s without any server, every call from east to west was answered"
  back
  wait_until 120 "the servers hear west again" stands west live
  proved "the servers are back, and hear the clusters"
}

without_agent() {
  step "The agent of west is stopped: its lease expires, but nothing is withdrawn"
  away west sealane-system statefulset/sealane-agent app.kubernetes.io/component=agent
  wait_until 60 "the lease of west has expired" stands west suspect
  all_answer east echo 5 west/echo
  wait_until 1 "west is still used" stands west suspect
  proved "the servers no longer hear west, and every call to it is still answered"
  back
  wait_until 120 "the servers hear west again" stands west live
  proved "the agent is back"
}

without_cluster() {
  local cluster
  step "Everything in west is stopped: the other clusters no longer use it"
  # The agent goes first: it would tell the servers that the other pods go.
  away west sealane-system statefulset/sealane-agent app.kubernetes.io/component=agent
  stop west sealane-system deployment/sealane-gateway
  stop west shop deployment/echo
  stop west shop deployment/cart
  gone west sealane-system app.kubernetes.io/component=gateway
  gone west shop 'app in (echo,cart)'
  wait_until 120 "west is withdrawn" stands west withdrawn
  proved "the servers have withdrawn west"
  for cluster in $(others); do
    wait_until 60 "shop/cart answers $cluster" answers "$cluster" cart east/cart
    proved "a pod of $cluster calls shop/cart, and east answers"
  done
  back
  wait_until 120 "the servers hear west again" stands west live
  for cluster in $(others); do
    wait_until 60 "shop/echo answers $cluster" answers "$cluster" echo west/echo
  done
  proved "west is back, and answers"
}

unexported() {
  local cluster
  step "A service is no longer exported, and calls to it are refused"
  unpublish west echo
  for cluster in $(others); do
    wait_until 60 "$cluster has no import of shop/echo" has_no_import "$cluster" echo
    wait_until 60 "nobody answers $cluster" is_refused "$cluster" echo
  done
  proved "the other clusters no longer know shop/echo, and nobody answers them"
}
