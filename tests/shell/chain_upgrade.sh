#!/usr/bin/env bash
# Upgrades a chain and its control plane one process at a time while clients of both releases write
# and read, and then reads every acknowledged write from every replica.
#
# Usage: tests/shell/chain_upgrade.sh OLD_AQUEDUCT NEW_AQUEDUCT [head-first|tail-first [secure]]
set -euo pipefail
if [ $# = 2 ]; then
    "$0" "$@" head-first
    exec "$0" "$@" tail-first secure
fi
old=$(realpath "$1") new=$(realpath "$2") order=$3 secure=${4:-}
source "$(dirname "$0")/kv_nodes.sh"

# Control nodes are processes 1 to 3, and replicas 4 to 6.
"$old" keygen k{1..6} client >/dev/null 2>&1
controls=k1.pub,k2.pub,k3.pub replicas=k4.pub,k5.pub,k6.pub
keys() { if [ -n "$secure" ]; then echo --key "$@"; else echo --insecure; fi; }
client_keys=$(keys client --peer $controls,$replicas)
# A client's key may only read the control plane.
probe_keys=$(keys k4 --peer $controls)

# The first argument is `old` or `new`.
chain() { "${!1}" chain "${@:2}" --control "$all" --timeout 60 $client_keys; }
# The timeouts are long so that a busy machine does not reorder the chain.
launch() {
    local role=(control --rtt 30ms) trust=(1=k1.pub,2=k2.pub,3=k3.pub --replicas $replicas)
    if (($2 > 3)); then
        role=(node --listen "$(at "$2")" --lease-ms 10000)
        trust=(4=k4.pub,5=k5.pub,6=k6.pub --peer $controls)
    fi
    "${!1}" chain "${role[@]}" --id "$2" --data "n$2" --control "$all" \
        $(keys "k$2" --allow client.pub --node-key "${trust[@]}") >>"out$2" 2>&1 &
    pid[$2]=$!
}

# Prints the IDs of the serving members, from head to tail.
members() {
    chain "$1" status --json | grep -v joining | sed -n 's/.*"id":\([0-9]*\).*"serving":true.*/\1/p'
}
has_members() { [[ $(members old | wc -l) == "$1" && $(members new | wc -l) == "$1" ]]; }

# write WRITER READER. The counter fails to match if a write is lost or applied twice.
write() {
    local number=0
    chain "$1" put "$1/counter" 0 >/dev/null
    until [ -e done ]; do
        chain "$1" put "$1/$((++number))" "$number" >/dev/null
        prints "$number" chain "$2" get "$1/$number" --from any
        chain "$1" cas "$1/counter" $((number - 1)) "$number" >/dev/null
        echo "$number" >>"written-$1"
        sleep 0.2
    done
}
count() { wc -l <"written-$1"; }
has_written() { (($(count "$1") >= $2)) || ! kill -0 "${pid[$1]}"; }
await_writes() {
    for client in old new; do
        eventually has_written $client $(($(count $client) + 3))
        kill -0 "${pid[$client]}" || fail "a request of the $client client failed"
    done
}

restart() {
    stop "$2"
    await_writes
    launch "$1" "$2"
    if (($2 <= 3)); then
        "$new" kv put probe "$2" --nodes "$all" --timeout 60 $probe_keys >/dev/null
        eventually has_probe "$2"
    fi
    eventually has_members 3
    await_writes
}
has_probe() { [[ $("$new" kv get probe --eventual --nodes "$(at "$1")" $probe_keys) == "$1" ]]; }

upgrade_control() { for id in 1 2 3; do restart new $id; done; }

# upgrade_replicas ID ID ID. A replica returns as the tail, so only the restart of an old one makes
# a new replica send its state and writes to the old release.
upgrade_replicas() {
    restart new "$1"
    restart old "$3"
    restart new "$2"
    restart new "$3"
}

# verify WRITER REPLICA
verify() {
    prints "$(count "$1")" chain "$1" get "$1/counter" --from "$2"
    for number in $(<"written-$1"); do
        prints "$number" chain "$1" get "$1/$number" --from "$2"
    done
}

touch written-{old,new}
for id in 1 2 3; do launch old $id; done
for id in 4 5 6; do
    launch old $id
    eventually has_members $((id - 3))
done
write old new &
pid[old]=$!
write new old &
pid[new]=$!
# This client always has a write in flight, and keeps its connections and session throughout.
"$old" chain bench --clients 1 --seconds 3600 --control "$all" --timeout 60 $client_keys &
bench=$!
await_writes

case $order in
head-first)
    upgrade_control
    eventually has_members 3
    upgrade_replicas $(members new)
    ;;
tail-first)
    upgrade_replicas $(members new | tac)
    upgrade_control
    ;;
*) fail "the order is head-first or tail-first" ;;
esac

touch done
kill $bench || fail "a write of the long-lived client failed"
for client in old new; do
    wait "${pid[$client]}" || fail "a request of the $client client failed"
done
# The data must also be on the disks.
{
    kill -9 "${pid[4]}" "${pid[5]}" "${pid[6]}"
    wait "${pid[4]}" "${pid[5]}" "${pid[6]}" || true
} 2>/dev/null
for id in 4 5 6; do launch new $id; done
eventually has_members 3
for id in 4 5 6; do
    verify old $id &
    verify new $id
    wait $!
done
echo "upgraded a ${secure:-plaintext} chain $order under load; every replica has all" \
    "$(count old) + $(count new) keys that old and new clients wrote"
