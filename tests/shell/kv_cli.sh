#!/usr/bin/env bash
# Tests `aqueduct kv`. Usage: tests/shell/kv_cli.sh AQUEDUCT_BINARY
aqueduct=$(realpath "$1")
source "$(dirname "$0")/kv_nodes.sh"
binary=$(store kv "$aqueduct")
kv() { timeout 90 "$binary" "$@" --nodes "$all"; }
local_kv() { timeout 90 "$binary" "$@"; }
has() { timeout 9 "$binary" get "$2" --eventual --nodes "$(at "$1")"; }
http() { curl -sS --noproxy '*' --max-time 9 -w ' %{http_code}' "http://$(at 1)$1"; }

refuses '*no node answers*' kv status
refuses '*repeats an ID*' local_kv node --id 1 --listen "$(at 1)" --data n1 --join 1=a:1,1=b:2
start "$binary" 1 --http "$(at 1)"
eventually grep -q listens out1
prints '*"healthy":false* 503' http /health
refuses '*knows no leader*' kv put a 1 --timeout 1
start "$binary" 2
start "$binary" 3
eventually kv health

prints 'written at revision *' kv put color red --timeout 30
prints red kv get color
head -c 200000 /dev/urandom >value
prints '{"revision":*}' kv put blob --json <value
kv get blob --raw | cmp - value
prints '{*"value_hex":"*' kv get blob --json
head -c 1048577 /dev/zero | refuses '*exceeds the limit*' kv put big
printf 'one\ntwo\033[0m' | kv put dir/b >/dev/null
lease=$(kv lease grant 600)
kv put dir/a leased --lease "$lease" >/dev/null
prints 'dir/a = leased?dir/b = one\\ntwo\\u{1b}\[0m' kv list dir/
prints renewed kv lease renew "$lease"
prints revoked kv lease revoke "$lease"
refuses '{"error":"the lease has expired*' kv lease renew "$lease" --json
prints dir/b kv list dir/ --keys
eventually has 3 color
refuses '*node 3 is running and healthy*' kv replace-member 3
refuses '*node 3 is running; stop it first*' local_kv recover --id 3 --data n3
refuses '*of node 2, not of node 4*' kv add-learner 4 "$(at 2)"
[[ $(kv status --json) != *'"id":4'* ]] || fail "node 4 was added"
prints '*"healthy":true* 200' http /health
prints '*aqueduct_kv_records 3*# EOF* 200' http /metrics
echo "reads, writes, leases and HTTP work"

stop 3
eventually kv health
refuses '*the cluster is working*' local_kv recover --id 3 --data n3
refuses '*n3 belongs to node 3, not to node 4*' local_kv node --id 4 --listen "$(at 4)" --data n3
rm -r n3
refuses '*empty or new*`kv replace-member 3`*' local_kv node --id 3 --listen "$(at 3)" --data n3
kv replace-member 3 >replaced &
replacing=$!
eventually grep -q 'is added' replaced
start "$binary" 3
wait "$replacing"
prints '*the voters are now \[1, 2, 3\]' cat replaced
stop 3
join=$join,4=$(at 4) start "$binary" 3
eventually grep -q -- '--join .* is ignored' out3
echo "an emptied node is refused and replaced"

prints 'saved holds revision *' kv backup saved
stop 2
stop 3
refuses '*cluster unavailable*majority*' kv put a 1 --timeout 3
stop 1
head -c 1000 saved >cut
refuses '*truncated*' local_kv restore cut --id 1 --data new --join "$join"
[ ! -e new ] || fail "a damaged backup created a directory"
refuses '*node 3*add --lost 3*' local_kv recover --id 2 --data n2 --lost 1
for step in 'recover --lost 1,3' 'restore saved'; do
    rm -r n1 n3
    [ "$step" != 'restore saved' ] || rm -r n2
    prints '*new cluster with the 3 records*' local_kv $step --id 2 --data n2 --join "$join"
    for id in 2 1 3; do join= start "$binary" $id; done
    prints red kv get color --timeout 30
    for id in 1 2 3; do eventually has $id color; done
    for id in 1 2 3; do stop $id; done
done
echo "recover and restore work"

for id in 1 2 3; do join= start "$binary" $id; done
eventually kv health
[[ $(kv change-membership 1,2 2>&1) == *'stop the removed nodes [3]'* ]] || fail "no advice to stop node 3"
join= start "$binary" 4
refuses '*node 4 is not a member*' local_kv list '' --eventual --nodes "$(at 4)" --timeout 3
echo "nodes that are no members are reported"
