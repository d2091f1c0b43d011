#!/usr/bin/env bash
# Upgrades a cluster of `RaftNode`s one node at a time, rolls it back and upgrades it again. Every node of
# the `counter` example submits a command five times a second, and exits if that fails.
# Usage: tests/shell/counter_upgrade.sh OLD_BINARY NEW_BINARY
old=$(realpath "$1") new=$(realpath "$2")
source "$(dirname "$0")/kv_nodes.sh"
declare -A binary

run() {
    "$1" "$2" "n$2" "$(at 1)" "$(at 2)" "$(at 3)" >>"out$2" 2>&1 &
    pid[$2]=$! binary[$2]=$1
}
counts() { awk '$2 == "counted" { print $4 }' "$@"; }
has_counted() { (($(counts "out$1" | wc -l) >= $2)); }
# Waits for about three seconds of writes at each node, in which the nodes also compare their states.
all_count() {
    local id
    local -A goal
    for id in 1 2 3; do goal[$id]=$(($(counts out$id | wc -l) + 15)); done
    for id in 1 2 3; do eventually has_counted $id "${goal[$id]}"; done
}
leader() { awk '$2 == "counted" && $7 > 0 { leader = $7 } END { print leader }' out1; }
kill_node() {
    kill -9 "${pid[$1]}" || fail "node $1 has exited"
    wait "${pid[$1]}" 2>/dev/null || true
    ((++kills))
}
restart() {
    kill_node "$2"
    run "$1" "$2"
    all_count
}
# Kills leaders until one runs this binary.
elect() {
    local id attempts=20
    until id=$(leader) && [ "${binary[$id]}" = "$1" ]; do
        ((attempts--)) || fail "no node of $1 became the leader"
        kill_node "$id"
        sleep 3
        run "${binary[$id]}" "$id"
        all_count
    done
}

kills=0
touch out{1,2,3}
for id in 1 2 3; do run "$old" $id; done
all_count
restart "$new" 1
elect "$old"
restart "$new" 2
elect "$new"
restart "$new" 3
for release in "$old" "$new"; do
    for id in 1 2 3; do restart "$release" $id; done
done
for id in 1 2 3; do kill_node $id; done

[ -z "$(counts out? | sort | uniq -d)" ] || fail "two writes got the same count"
for id in 1 2 3; do counts out$id | sort -nc || fail "node $id counted backwards"; done
# A killed node may not have printed the result of its last write.
acknowledged=$(counts out? | wc -l) total=$(counts out? | sort -n | tail -1)
((total - acknowledged <= kills)) || fail "$acknowledged writes and $kills kills counted to $total"
echo "upgraded under load; each of $acknowledged acknowledged writes was applied once"
