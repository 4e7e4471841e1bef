#!/usr/bin/env bash
# A Ray cluster of N "machines" on one: each has its own network namespace, process namespace, host name, /dev/shm and
# /tmp/ray, so that nothing but the network and the disk is shared, as between real machines. The switch between them is
# a bridge in a namespace of its own: nothing of it is in the host's network. Needs root, iproute2, nftables, util-linux,
# and `ray` on the PATH (activate the .venv first). `make test-cluster` runs its tests on it.
#
#   machines.sh up N            machines 0 to N-1; 0 is the head. CPUS=1 STORE_MB=200 SHM_MB=1024 RAY_ARGS="..." change them
#                               With BARE=1 they have no Ray until they join.
#                               With FIREWALL=drop or FIREWALL=reject they let only Ray's ports in.
#   machines.sh exec I CMD...   run CMD on machine I, in this folder (RAY_ADDRESS is set there)
#   machines.sh cut I [J...]    drop everything between I and the others (or J...); `cut-out` / `cut-in`: one way
#   machines.sh heal [I]        end the cuts (of I)
#   machines.sh kill I          the machine is gone: kill -9 of everything on it, and no answer from its address
#   machines.sh join I [ARGS]   boot machine I anew and start its Ray; ARGS go to ray start (--resources, --labels, ...)
#   machines.sh ps [I]          its processes
#   machines.sh down            end it all, and leave nothing
#
# CLUSTER=name (at most 6 letters) and NET=10.77.0 keep several apart. After `NET=fd77:: machines.sh up N` the
# machines have IPv6 only, and no IPv4 address but that of their loopback.
set -euo pipefail
CLUSTER=${CLUSTER:-rr}
STATE=/run/machines/$CLUSTER
[ "${1:-}" = up ] || NET=$(cat "$STATE/net" 2>/dev/null || true)
NET=${NET:-10.77.0}
if [[ $NET == *:* ]]; then  # without nodad an IPv6 address can not be used for its first second or two
    PREFIX=$NET MASK="64 nodad" FAMILY=ip6 HEAD_HOST=[${NET}1]
else
    PREFIX=$NET. MASK=24 FAMILY=ip HEAD_HOST=$NET.1
fi
HEAD=$HEAD_HOST:6379
export RAY_AUTH_MODE=${RAY_AUTH_MODE:-disabled} RAY_USAGE_STATS_ENABLED=0

ip_of() { echo "$PREFIX$(($1 + 1))"; }
ns() { echo "$CLUSTER-$1"; }
all() { ls "$STATE" 2>/dev/null | grep -E '^[0-9]+$' | sort -n || true; }
enter() {  # I CMD...
    local i=$1; shift
    RAY_ADDRESS=$HEAD nsenter -t "$(cat "$STATE/$i")" --net --mount --pid --uts -- \
        sh -c 'cd "$0" && exec "$@"' "$PWD" "$@"
}
plug() {  # I; a link that was down has lost its IPv6 address
    # shellcheck disable=SC2086
    ip -n "$(ns "$1")" addr replace "$(ip_of "$1")"/$MASK dev eth0
    ip -n "$(ns "$1")" link set eth0 up
}
wire() {  # plug I into the switch
    ip link add "$CLUSTER-s$1" netns "$(ns switch)" type veth peer name eth0 netns "$(ns "$1")"
    ip -n "$(ns switch)" link set "$CLUSTER-s$1" master br0 up
    plug "$1"
    ip -n "$(ns "$1")" link set lo up
}
firewall() {  # I; it allows the GCS, the ports that `join` fixes, the dashboard and its agent, and Ray's workers
    ip netns exec "$(ns "$1")" nft -f - <<EOF
table inet firewall {
    chain input {
        type filter hook input priority 0;
        iifname != "lo" tcp flags & (syn | ack) == syn tcp dport != { 6379-6383, 8265, 52365, 10001-19999 } $FIREWALL
    }
}
EOF
}
boot() {  # the machine itself: its first process holds the namespaces, and all ends with it
    local i=$1
    mkdir -p /tmp/ray
    ip netns exec "$(ns "$i")" setsid unshare --mount --pid --uts --fork --kill-child --propagation private bash -c '
        mount -t proc proc /proc && mount -t tmpfs -o size='"${SHM_MB:-1024}"'m,mode=1777 tmpfs /dev/shm &&
        mount -t tmpfs -o mode=1777 tmpfs /tmp/ray && hostname '"$(ns "$i")"' || exit
        while :; do sleep 1000 & wait $!; done' >/dev/null 2>&1 </dev/null &
    local unshare=$! init=
    for _ in $(seq 100); do
        init=$(pgrep -P "$unshare" || true)
        [ -n "$init" ] && [ "$(nsenter -t "$init" --uts hostname)" = "$(ns "$i")" ] && break
        sleep 0.05
    done
    echo "$init" >"$STATE/$i"
}
join() {  # I ARGS...
    local i=$1; shift
    local what=(--address "$HEAD")
    [ "$i" = 0 ] && what=(--head --port 6379 --dashboard-host "$(ip_of 0)")
    [ -z "${FIREWALL:-}" ] ||
        what+=(--node-manager-port 6380 --object-manager-port 6381 --runtime-env-agent-port 6382 --dashboard-agent-grpc-port 6383)
    # Linux can share the CPU by session. With one each, a busy machine does not starve the others.
    # shellcheck disable=SC2086
    setsid --wait nsenter -t "$(cat "$STATE/$i")" --net --mount --pid --uts -- env -u RAY_ADDRESS TMPDIR=/tmp/ray ray start "${what[@]}" \
        --node-ip-address "$(ip_of "$i")" --num-cpus "${CPUS:-1}" --object-store-memory $((${STORE_MB:-200} * 1000000)) \
        --disable-usage-stats ${RAY_ARGS:-} "$@" >"$STATE/ray-$i.log" 2>&1 </dev/null ||
        { tail -5 "$STATE/ray-$i.log" >&2; return 1; }
}
cut_() {  # which way, I, J...
    local way=$1 i=$2; shift 2
    local others=${*:-$(all | grep -vx "$i")} chain=
    ip netns exec "$(ns "$i")" nft add table inet cut
    for chain in input output; do
        ip netns exec "$(ns "$i")" nft "add chain inet cut $chain { type filter hook $chain priority 0; }"
    done
    for j in $others; do
        [ "$way" = out ] || ip netns exec "$(ns "$i")" nft add rule inet cut input $FAMILY saddr "$(ip_of "$j")" drop
        [ "$way" = in ] || ip netns exec "$(ns "$i")" nft add rule inet cut output $FAMILY daddr "$(ip_of "$j")" drop
    done
}
heal() { for i in ${*:-$(all)}; do ip netns exec "$(ns "$i")" nft delete table inet cut 2>/dev/null || true; done; }
namespaces() { ip netns list 2>/dev/null | awk '{print $1}' | grep "^$CLUSTER-" || true; }
processes() { for name in $(namespaces); do ip netns pids "$name" 2>/dev/null || true; done; }
is_running() { [ -n "$(processes)" ]; }
down() {  # the recorded ids of a run that was killed may belong to other processes by now
    processes | xargs -r kill -9 2>/dev/null || true
    for name in $(namespaces); do ip netns del "$name"; done
    rm -rf "$STATE"
    # /tmp/ray stays: removing a mount point would unmount it on the machines of every other cluster.
    rmdir /run/machines 2>/dev/null || true
}

command=${1:-}; shift || true
case $command in
exec | cut* | kill | join) [ -e "$STATE/${1:-}" ] && [ -n "${1:-}" ] || { echo "$command: which machine? $(all | xargs)" >&2; exit 64; } ;;
esac
case $command in
up)
    is_running && { echo "$CLUSTER is up already; $0 down" >&2; exit 1; }
    down  # a run that was killed has left its namespaces and its state
    mkdir -p "$STATE"
    echo "$NET" >"$STATE/net"
    trap 'down' ERR
    ip netns add "$(ns switch)"
    ip -n "$(ns switch)" link add br0 type bridge
    ip -n "$(ns switch)" link set br0 up
    for i in $(seq 0 $((${1:?how many?} - 1))); do ip netns add "$(ns "$i")"; wire "$i"; boot "$i"; done
    [ -z "${FIREWALL:-}" ] || for i in $(all); do firewall "$i"; done
    [ -z "${BARE:-}" ] || exit 0
    for i in $(all); do join "$i"; done
    echo "$(all | wc -l) machines, Ray at $HEAD, dashboard http://$HEAD_HOST:8265 (reach both from within: $0 exec 0 ...)" ;;
exec) enter "$@" ;;
cut) cut_ both "$@" ;;
cut-out) cut_ out "$@" ;;
cut-in) cut_ in "$@" ;;
heal) heal "$@" ;;
kill)
    ip -n "$(ns "$1")" link set eth0 down
    kill -9 "$(cat "$STATE/$1")" ;;
join)
    kill -9 "$(cat "$STATE/$1")" 2>/dev/null || true
    boot "$1"
    plug "$1"
    join "$@" ;;
ps) for i in ${*:-$(all)}; do enter "$i" ps -eo pid,ppid,stat,rss,args --sort=pid | sed "s/^/$i: /" | cut -c1-160; done ;;
down) down ;;
*) sed -n '2,/^set/p' "$0" | grep '^#' | cut -c3-; exit 64 ;;
esac
