#!/usr/bin/env bash
# Tests `aqueduct chain`. Usage: tests/shell/chain_cli.sh AQUEDUCT_BINARY
aqueduct=$(realpath "$1")
source "$(dirname "$0")/kv_nodes.sh"
binary=$(store chain "$aqueduct")
chain() { timeout 90 "$binary" "$@" --control "$(at 9)"; }
members() { [[ $(chain status --json | grep -c '"serving":true') == "$1" ]]; }
replica() {
    "$binary" node --id "$1" --listen "$(at "$1")" --data "r$1" --control "$(at 9)" "${@:2}" >"out$1" 2>&1 &
    pid[$1]=$!
}
# Prints the flag with this name that the text on standard input advises.
flag() { grep -o -- "--$1=[0-9a-f]*" | tail -n 1; }

replica 1
eventually grep -q 'warning: control plane' out1
refuses '*control plane*' chain get a --timeout 1
"$binary" control --id 1 --data control --control "$(at 9)" >out9 2>&1 &
eventually members 1
replica 2
replica 3
eventually members 3

prints 'written at revision *' chain put color red
for from in tail any 1 2 3; do prints red chain get color --from $from; done
refuses '*holds "red"' chain cas color green blue
prints 'written at revision *' chain cas color red green
head -c 1048576 /dev/urandom >value
prints '{"revision":*}' chain put blob --json <value
chain get blob --raw | cmp - value
prints deleted chain delete blob
refuses '*does not exist' chain get blob
head -c 1048577 /dev/zero | refuses '*exceeds the limit*' chain put big
refuses '*no chain is named "other"*' chain get color --chain other
refuses '*invalid chain name "a[?]b":*' chain get color --chain $'a\nb'
refuses '*replica 7 is not a member*' chain get color --from 7
prints '* reads/s, *' chain bench --seconds 1 --clients 2 --read any

# A paused replica is replaced, and joins again with the new value.
kill -STOP "${pid[1]}"
prints 'written at revision *' chain put color blue --timeout 60
kill -CONT "${pid[1]}"
eventually members 3
prints blue chain get color --from 1

node3=(chain node --id 3 --listen "$(at 4)" --data r3)
refuses '*another process is using it*' "${node3[@]}"
stop 3
refuses '*belongs to replica 3 of chain "default"*' "${node3[@]}" --chain other
printf x >>r3/snapshot
refuses '*r3/snapshot is corrupted*Move the directory away*' "${node3[@]}"
rm -r r3
replica 3
eventually members 3
stop 1
stop 2
prints blue chain get color

# After a recovery from older data, a replica with later writes keeps them until it is told otherwise.
prints 'written at revision *' chain put color white
stop 3
replica 1
eventually grep -q 'data is from epoch [0-9]* and ends at write [0-9]*.*--recover' out1
stop 1
replica 1 "$(flag recover <out1)"
eventually members 1
refuses '*replica is at write *chain at write *--data r3 * --accept-loss=*`*' "${node3[@]}"
replica 3 "$("${node3[@]}" 2>&1 | flag accept-loss)"
eventually members 2
eventually grep -q 'now in r3/aside/[0-9]*-overwritten' out3
prints blue chain get color --from 3

# Data that was set aside can be read through a control plane of its own.
cp -r r3/aside/*-overwritten old
"$binary" control --id 1 --data old-control --control "$(at 8)" >out8 2>&1 &
reader=("$binary" node --id 3 --listen "$(at 5)" --data old --control "$(at 8)")
"${reader[@]}" "$(timeout 90 "${reader[@]}" 2>&1 | flag recover)" >out5 2>&1 &
pid[5]=$!
eventually grep -q 'head and tail' out5
prints white "$binary" get color --control "$(at 8)"
stop 5

# An empty replica has created a new chain of the same name.
"$binary" control --id 1 --data new-control --control "$(at 7)" >out7 2>&1 &
"$binary" node --id 6 --listen "$(at 6)" --data r6 --control "$(at 7)" >out6 2>&1 &
eventually grep -q 'head and tail' out6
refuses '*earlier chain*ends at write *kv delete chain/default/config*how to recover*' \
    timeout 90 "$binary" node --id 3 --listen "$(at 5)" --data old --control "$(at 7)"
echo "the chain command line works"
