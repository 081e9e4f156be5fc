#!/usr/bin/env bash
# Upgrades a host on which all units ran as the user `sealane`, and downgrades it. Runs the package's scripts and the units'
# ExecStartPre as root, over empty /etc, /var and /run.
#
#   unshare --mount --propagation=private tests/packages/upgrade.sh PACKAGE.deb
set -euo pipefail
fail() {
  echo "$*" >&2
  exit 1
}
[[ "$(readlink /proc/self/ns/mnt)" != "$(readlink "/proc/$PPID/ns/mnt")" ]] || fail "run this in a new mount namespace"
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
exec <"$1"
for directory in /etc /var /run /usr/lib/systemd; do mount -t tmpfs -o mode=755 tmpfs "$directory"; done
cat >/run/sealane.deb
dpkg-deb --raw-extract /run/sealane.deb /run/package
echo 'root:x:0:0::/root:/bin/sh' >/etc/passwd
echo 'root:x:0:' >/etc/group
cp -r /run/package/etc/sealane /etc
cp -r /run/package/usr/lib/systemd/system /usr/lib/systemd
units=/usr/lib/systemd/system state=/var/lib/sealane

as() { setpriv --reuid="$1" --regid="$1" --init-groups "${@:2}"; }
user_of() { sed -n 's/^User=//p' "$units/$1.service"; }
can_read() { as "$1" cat "$state/$2" >/dev/null 2>&1; }
can_write() { as "$1" touch "$state/$2/new" 2>/dev/null; }
# start UNIT INSTANCE OPTIONS-FILE: what systemd runs as root before the unit's program.
start() {
  local command
  command="$(sed -n "s/%i/$2/g; s|^ExecStartPre=+|/run/package|p" "$units/$1.service")"
  SEALANE_OPTIONS="$(sed -n 's/^SEALANE_OPTIONS=//p' "/etc/sealane/$3")" sh -fc "$command"
}

useradd --system --user-group sealane
install -d -o sealane -g sealane -m 0700 "$state"
echo "SEALANE_OPTIONS=--role sidecar --token-file=tokens/cart.token --agent-root-file $state/server/key" >/etc/sealane/proxy-cart.env
server_files=(server/key admin/key server.token)
agent_files=(agent/key join.token)
proxy_files=(proxy-gateway/key gateway.token proxy-cart/key tokens/cart.token)
files=("${server_files[@]}" "${agent_files[@]}" "${proxy_files[@]}")
(cd "$state" && umask 077 && as sealane mkdir server admin agent proxy-gateway proxy-cart tokens && as sealane touch "${files[@]}")
ln -s ../server "$state/proxy-gateway/link"

/run/package/DEBIAN/postinst configure
for file in "${files[@]}"; do can_read sealane "$file" || fail "a process that still runs has lost $file"; done

for _ in first again; do
  start sealane-agent "" agent.env
  start sealane-proxy@ gateway proxy-gateway.env
  start sealane-proxy@ cart proxy-cart.env
done
# reads_only UNIT FILE...
reads_only() {
  local file readable=()
  for file in "${files[@]}"; do if can_read "$(user_of "$1")" "$file"; then readable+=("$file"); fi; done
  [[ "${readable[*]}" == "${*:2}" ]] || fail "$1 reads: ${readable[*]}; expected: ${*:2}"
}
reads_only sealane-server "${server_files[@]}"
reads_only sealane-agent "${agent_files[@]}"
reads_only sealane-proxy@ "${proxy_files[@]}"
for directory in agent out; do can_write sealane-agent "$directory" || fail "the agent cannot write $directory"; done
can_write sealane-proxy proxy-gateway || fail "the gateway cannot write its state"
if can_write sealane-proxy .; then fail "a proxy can write $state"; fi

/run/package/DEBIAN/postrm upgrade
reads_only sealane-agent "${agent_files[@]}"

sed -i 's/^User=.*/User=sealane/' "$units"/*.service
/run/package/DEBIAN/postrm upgrade
reads_only sealane-agent "${files[@]}"
