#!/usr/bin/env bash
# Upgrades a cluster one node at a time, rolls it back and upgrades it again. Meanwhile a client of the
# old release writes, and others contend for one key and a lease. Every node must have the same state.
# Usage: tests/shell/kv_upgrade.sh OLD_AQUEDUCT NEW_AQUEDUCT [secure]
old=$(realpath "$1") new=$(realpath "$2") secure=${3-}
source "$(dirname "$0")/kv_nodes.sh"

"$old" keygen k1 k2 k3 client >/dev/null 2>&1
old=$(store kv "$old") new=$(store kv "$new")
keys=${secure:+--key client --peer k1.pub,k2.pub,k3.pub}
node_keys() { echo "${secure:+--key k$1 --node-key 1=k1.pub,2=k2.pub,3=k3.pub --allow client.pub}"; }

write() {
    local number=0
    until [ -e done ]; do
        "$old" put "key/$((++number))" "$number" --nodes "$all" --timeout 30 $keys >/dev/null
        echo "key/$number = $number" >>acknowledged
    done
}
contend() {
    local number=0 flags="--nodes $all --timeout 30 $keys"
    until [ -e done ]; do
        "$new" put shared/hot "$1" --lease "$lease" $flags >>revisions
        "$new" put "shared/$1/$((++number % 100))" "$number" --lease "$lease" $flags >>revisions
    done
}
state() { "$new" list shared/ --json --eventual --nodes "$(at "$1")" $keys; }
agree() { state 1 >state1 && state 2 | cmp - state1 && state 3 | cmp - state1; }
has_written() { (($(wc -l <acknowledged) >= $1)); }
restart() {
    stop "$2"
    start "$1" "$2" $(node_keys "$2")
    eventually has_written $(($(wc -l <acknowledged) + 50))
    eventually "$new" get "key/$(wc -l <acknowledged)" --eventual --nodes "$(at "$2")" $keys
}

touch acknowledged
for id in 1 2 3; do start "$old" $id $(node_keys $id); done
write &
writers=($!)
eventually has_written 100
lease=$("$new" lease grant 3600 --nodes "$all" $keys)
for name in a b c d; do
    contend $name &
    writers+=($!)
done
for release in "$new" "$old" "$new"; do
    for id in 1 2 3; do restart "$release" $id; done
done
restart "$old" 2
touch done
for writer in "${writers[@]}"; do wait "$writer" || fail "a write failed"; done
[ -z "$(sort revisions | uniq -d)" ] || fail "two writes under a lease share a revision"
eventually agree
grep -q shared/hot state1 || fail "the contended key is missing"
"$new" lease revoke "$lease" --nodes "$all" $keys >/dev/null
prints '' "$new" list shared/ --nodes "$all" $keys
eventually agree
stop 2
start "$new" 2 $(node_keys 2)
for id in 1 2 3; do
    "$new" list key/ --nodes "$(at $id)" $keys | sort | diff - <(sort acknowledged)
done
stop 3
rm -r n3
refuses '*empty or new*' timeout 60 "$new" node --id 3 --listen "$(at 3)" --data n3 $(node_keys 3)
echo "upgraded under load; all $(wc -l <acknowledged) acknowledged writes are there"
