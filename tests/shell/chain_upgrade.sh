#!/usr/bin/env bash
# Upgrades a chain and its control plane one process at a time while clients of both releases write
# and read, and then reads every acknowledged write from every replica.
#
# Usage: tests/shell/chain_upgrade.sh AQUEDUCT_BINARY [head-first|tail-first]
# OLD_AQUEDUCT names the command of the old release. Without it, that is built from git.
set -euo pipefail
release=caf9491
new=$(realpath "$1") tests=$(dirname "$(realpath "$0")")
if [ -z "${OLD_AQUEDUCT:-}" ]; then
    copy=${XDG_CACHE_HOME:-$HOME/.cache}/aqueduct-ci/$release
    mkdir -p "$copy"
    [ -e "$copy/Cargo.toml" ] || git -C "$tests/../.." archive $release | tar -x -C "$copy"
    (cd "$copy" && CARGO_TARGET_DIR=target cargo build --locked -p aqueduct-cli)
    export OLD_AQUEDUCT=$copy/target/debug/aqueduct
fi
if [ $# = 1 ]; then
    for order in head-first tail-first; do "$0" "$new" $order; done
    exit
fi
old=$(realpath "$OLD_AQUEDUCT") order=$2
source "$tests/kv_nodes.sh"

# Control nodes are processes 1 to 3, and replicas 4 to 6. The first argument is `old` or `new`.
chain() { "${!1}" chain "${@:2}" --control "$all" --timeout 60 --insecure; }
# The timeouts are long so that a busy machine does not reorder the chain.
launch() {
    local role=(control --rtt 30ms)
    (($2 <= 3)) || role=(node --listen "$(at "$2")" --lease-ms 10000)
    "${!1}" chain "${role[@]}" --id "$2" --data "n$2" --control "$all" --insecure >>"out$2" 2>&1 &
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
        "$new" kv put probe "$2" --nodes "$all" --timeout 60 --insecure >/dev/null
        eventually has_probe "$2"
    fi
    eventually has_members 3
    await_writes
}
has_probe() { [[ $("$new" kv get probe --eventual --nodes "$(at "$1")" --insecure) == "$1" ]]; }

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
"$old" chain bench --clients 1 --seconds 3600 --control "$all" --timeout 60 --insecure &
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
echo "upgraded a chain $order under load; every replica has all" \
    "$(count old) + $(count new) keys that old and new clients wrote"
