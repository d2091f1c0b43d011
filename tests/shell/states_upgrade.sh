#!/usr/bin/env bash
# Checks that no node of the new release gives or takes a copy of a state because of a checksum. Member 2
# has another `apply` than the others. Usage: tests/shell/states_upgrade.sh OLD_DIRECTORY NEW_DIRECTORY
old=$(realpath "$1") new=$(realpath "$2")
source "$(dirname "$0")/kv_nodes.sh"

# run DIRECTORY raft|chain ID MEMBERS
run() {
    local addresses=("$(at 1)" "$(at 2)" "$(at 3)")
    "$1/examples/states" "$2" "$3" $(($3 == 2 ? 2 : 1)) "$(at 9)" "${addresses[@]:0:$4}" >"out$3" 2>&1 &
    pid[$3]=$!
}
kill_nodes() {
    for id; do kill -9 "${pid[$id]}"; done
    for id; do wait "${pid[$id]}" 2>/dev/null || true; done
}
has_printed() { tail -n 1 "out$1" | grep -q "$2"; }
keeps_its_state() {
    eventually has_printed 1 'Some(1)'
    sleep 10
    has_printed 2 'Some(2)' || fail "$1: member 2 has lost its state"
}

for pair in "$old $new" "$new $old"; do
    read -r leader follower <<<"$pair"
    run "$leader" raft 1 2
    run "$follower" raft 2 2
    keeps_its_state "under a leader of $leader"
    kill_nodes 1 2
    rm -r n1 n2
done

# An upgraded replica joins at the tail, from which a replica of the old release would take its copy.
"$new/aqueduct" chain control --id 1 --data control --control "$(at 9)" --insecure >out9 2>&1 &
id=0
for release in "$old" "$old" "$new"; do
    run "$release" chain $((++id)) 3
    eventually has_printed $id Some
done
keeps_its_state "before an upgraded tail"
kill_nodes 2
run "$new" chain 2 3
eventually has_printed 2 tail
keeps_its_state "after its upgrade"
echo "a member whose state differs keeps it beside the other release"
