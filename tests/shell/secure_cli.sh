#!/usr/bin/env bash
# Tests the key flags of the examples and the stores.
# Usage: tests/shell/secure_cli.sh DIRECTORY_OF_EXAMPLES AQUEDUCT_BINARY
examples=$(realpath "$1") aqueduct=$(realpath "$2")
source "$(dirname "$0")/kv_nodes.sh"
bin=$work/bin
mkdir "$bin"
ln -s "$examples"/{echo,file_transfer,keygen} "$bin"
for name in kv chain; do mv "$(store $name "$aqueduct")" "$bin/$name"; done
run() { timeout 90 "$bin/$1" "${@:2}"; }

run keygen k1 k2 k3 k4 k9 admin reader stranger 2>/dev/null
[[ $(stat -c %a k1) == 600 ]] || fail "a private key is readable by others"
refuses '*k1*exists*' run keygen k1
openssl genpkey -algorithm ed25519 -out client
openssl pkey -in client -pubout -out client.pub
openssl pkey -in k1 -pubout | cmp - k1.pub

"$bin/echo" server "$(at 5)" --key k1 --allow client.pub >out5 2>&1 &
echo_client=(run echo client "$(at 5)" --count 3)
eventually "${echo_client[@]}" --key client --peer k1.pub
refuses '*not trusted*' "${echo_client[@]}" --key client --peer k2.pub
refuses '*does not allow*' "${echo_client[@]}" --key stranger --peer k1.pub
eventually grep -qF "$(sed -n 2p stranger.pub)" out5
refuses '*secure mode*' "${echo_client[@]}"
printf '\xef\xbb\xbf# servers\r\n\r\nnonsense\r\n' >bad.pub
refuses '*bad.pub*3*' "${echo_client[@]}" --key client --peer bad.pub

mkdir inbox
head -c 3000000 /dev/urandom >file
"$bin/file_transfer" receive "$(at 6)" --into inbox --key k1 --allow client.pub >out6 2>&1 &
eventually run file_transfer send file "$(at 6)" --key client --peer k1.pub
cmp file inbox/file
code=0
run file_transfer send file "$(at 6)" --key stranger --peer k1.pub 2>refused || code=$?
[[ $code == 7 && $(<refused) != *resume* ]] || fail "a refused key gave code $code: $(<refused)"

nodes=1=k1.pub,2=k2.pub,3=k3.pub
for id in 1 2 3; do
    start "$bin/kv" $id --key k$id --node-key $nodes --allow client.pub --admin admin.pub --reader reader.pub
done
kv() { run kv "${@:2}" --nodes "$all" --key "$1" --peer k1.pub,k2.pub,k3.pub; }
eventually kv client put color red
prints red kv reader get color
refuses '*may only read*' kv reader put color blue
refuses "*administrator's key*" kv client change-membership 1 2
refuses "*refused: *administrator's key*" kv client backup saved
prints 'saved holds revision *' kv admin backup saved
refuses '*does not allow*' kv stranger get color --timeout 600
eventually grep -q 'refused a secure connection' out1
refuses '*secure mode*' run kv get color --nodes "$all" --timeout 2
for id in 1 2 3; do stop $id; done
node1=(run kv node --id 1 --listen "$(at 1)" --data n1 --join "$join" --key k1)
refuses '*lacks the key of node 2*' "${node1[@]}" --node-key 1=k1.pub
refuses '*to another ID too' "${node1[@]}" --node-key 1=k1.pub,2=k1.pub,3=k3.pub

"$bin/chain" control --id 1 --data control --control "$(at 9)" --key k9 --node-key 1=k9.pub \
    --replicas k1.pub,k2.pub,k3.pub,k4.pub --allow client.pub >out9 2>&1 &
for id in 1 2 3; do
    "$bin/chain" node --id $id --listen "$(at $id)" --data r$id --control "$(at 9)" --key k$id \
        --node-key $nodes --peer k9.pub --allow client.pub >out$id 2>&1 &
done
chain() { run chain "$@" --control "$(at 9)" --key client --peer k1.pub,k2.pub,k3.pub,k9.pub; }
serving() { [[ $(chain status --json | grep -c '"serving":true') == 3 ]]; }
eventually serving
prints 'written at revision *' chain put color green
prints green chain get color --from any
refuses '*may only read*' run kv delete chain/default/config --force --nodes "$(at 9)" --key client --peer k9.pub
"$bin/chain" node --id 4 --listen "$(at 4)" --data r4 --control "$(at 9)" --key k4 \
    --node-key $nodes,4=k4.pub --peer k9.pub >out4 2>&1 &
eventually grep -q "members list this replica's key" out4
echo "the key flags work"
