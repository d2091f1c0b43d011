#!/usr/bin/env bash
# Uses the `aqueduct` command between a client and a server, and checks the data that arrives.
# Prints each exit code and each JSON key with its type, for cli_interop.sh to compare.
# Usage: tests/shell/cli_session.sh CLIENT SERVER KEY_GENERATOR plaintext|secure
client=$1 server=$2 keygen=$3 mode=$4
source "$(dirname "$0")/kv_nodes.sh"
trap 'fail "line $LINENO, with the client $client and the server $server, $mode"' ERR
set -E

"$keygen" keygen server client unknown >/dev/null 2>&1
keys() { if [ "$mode" = secure ]; then echo --key "$@"; else echo --insecure; fi; }
client_keys=$(keys client --peer server.pub) server_keys=$(keys server --allow client.pub)
call() { timeout 90 "$client" "$@" $client_keys; }

# spawn ID COMMAND...
spawn() {
    : >"out$1"
    "${@:2}" >"out$1" 2>&1 &
    pid[$1]=$!
}
# serve ID ARGUMENT...: starts a server that listens on the address of that ID.
serve() {
    spawn "$1" "$server" "${@:2}" $server_keys
    eventually grep -qF "$(at "$1")" "out$1"
}
# finish ID LABEL [SIGNAL]: waits for a process, and prints its exit code.
finish() {
    local status=0
    [ -z "${3:-}" ] || kill "-$3" "${pid[$1]}"
    wait "${pid[$1]}" || status=$?
    echo "$2: exit $status"
}
# exits CODE LABEL COMMAND...
exits() {
    local status=0
    "${@:3}" >stdout 2>stderr </dev/null || status=$?
    [ $status = "$1" ] || fail "$2 exited with $status instead of $1: $(<stderr)"
    echo "$2: exit $status"
}
# json_keys LABEL FILE... Leaves out what depends on timing: warnings, the type null, and the
# library's notice of undelivered data, which is text in every release.
json_keys() {
    grep -hv '^aqueduct: exiting with .* undelivered' "${@:2}" | jq -r --arg name "$1" '
        del(.warning) | paths as $path | getpath($path) as $value
        | "\($name): \($path | map(strings) | join("."))" | ., . + " " + ($value | values | type)' |
        grep .
}

files() {
    mkdir -p tree/{empty,a/b}
    head -c 3000000 /dev/urandom >file
    for size in 0 1 70000 300000; do head -c $size file >"tree/a/b/é $size"; done
    install -m 755 /dev/null tree/program
    serve 1 receive "$(at 1)" --into inbox
    exits 0 send call send file tree "$(at 1)" --verbose
    grep -qxF "$(sha256sum file)" stdout
    cmp file inbox/file
    diff -r tree inbox/tree >&2
    [ -x inbox/tree/program ]
    exits 0 "send again" call send file tree "$(at 1)" --resume
    exits 10 "send an existing file" call send file "$(at 1)"
    exits 3 "send a missing file" call send missing "$(at 1)"
    exits 7 "send to a closed port" call send file "$(at 9)"
    exits 2 "send without keys" "$client" send file "$(at 1)"
    exits 2 "send with a bad key" "$client" send file "$(at 1)" --key file --peer server.pub
    exits 7 "send with an unknown key" "$client" send file "$(at 1)" --key unknown --peer server.pub
    exits 4 "receive into a file" timeout 90 "$server" receive "$(at 9)" --into file/a $server_keys
    exits 1 "receive on a used port" timeout 90 "$server" receive "$(at 1)" --into a $server_keys
    finish 1 receive TERM
    serve 9 receive "$(at 9)" --into inbox --once
    seq 1000 | call tunnel connect "$(at 9)" --stdio >/dev/null 2>&1 || true
    exits 11 "receive another protocol" wait "${pid[9]}"
}

# The key generator's release leaves a partial file, when it is killed at its file size limit.
resume() {
    spawn 2 prlimit --fsize=1000000 --core=0 "$keygen" receive "$(at 2)" --into partial $server_keys
    eventually grep -qF "$(at 2)" out2
    spawn 3 "$client" send file "$(at 2)" $client_keys
    {
        wait "${pid[2]}" || kill -9 "${pid[3]}"
        wait "${pid[3]}"
    } 2>/dev/null || true
    [ "$(stat -c %s partial/*.part)" = 1000000 ]
    # While this is open, a file that starts over cannot get the same inode.
    exec 3<partial/*.part
    serve 3 receive "$(at 3)" --into partial --once
    exits 0 resume call send file "$(at 3)" --resume
    finish 3 "receive once"
    cmp file partial/file
    [ /dev/fd/3 -ef partial/file ] || fail "the transfer did not continue the partial file"
}

# The target replies after the end of the request, so a half-close must pass too.
tunnel() {
    spawn 4 socat -t 60 "TCP-LISTEN:$(at 4 | cut -d: -f2),bind=$host,reuseaddr,fork" SYSTEM:'tac | tac'
    seq 300000 >text
    eventually socat -u /dev/null "TCP:$(at 4)"
    serve 5 tunnel serve "$(at 5)" --to "$(at 4)"
    call tunnel connect "$(at 5)" --stdio <text | cmp - text
    spawn 6 "$client" tunnel connect "$(at 5)" --listen "$(at 6)" $client_keys
    eventually grep -qF "$(at 6)" out6
    timeout 90 socat -t 60 - "TCP:$(at 6)" <text | cmp - text
    finish 6 "tunnel connect" TERM
    finish 5 "tunnel serve" TERM
}

perf() {
    serve 7 perf serve "$(at 7)"
    exits 0 perf call perf connect "$(at 7)" --time 1s --rate 20 --json
    json_keys perf stdout
    jq -e '[.tests[] | select(.goodput_mbps > 0)] | length >= 4' stdout >/dev/null
    exits 8 "send to perf" call send file "$(at 7)"
    finish 7 "perf serve" TERM
}

# json CODE COMMAND...
json() {
    exits "$1" "${*:2:3}" "${@:2}"
    json_keys "${*:2:3}" stdout stderr
}
kv() { call kv "$@" --json --nodes "$(at 8)"; }
chain() { call chain "$@" --json --control "$(at 8)"; }
restore() { "$client" kv restore "$@" --json; }

records() {
    json 0 "$1" put color red
    json 0 "$1" cas color red green
    json 1 "$1" cas color red blue
    json 0 "$1" get color
    [ "$(jq -r .value stdout)" = green ]
    printf '\377' | "$1" put binary >/dev/null
    json 0 "$1" get binary
    json 0 "$1" delete binary
    json 1 "$1" get missing
    json 0 "$1" status
}

# until_printed PATTERN ARGUMENT...: runs a `kv` command that does not end by itself.
until_printed() {
    spawn 9 "$client" kv "${@:2}" --json --nodes "$(at 8)" $client_keys
    eventually grep -q "$1" out9
    finish 9 "kv $2" TERM
    json_keys "kv $2" out9
}

stores() {
    local lease
    spawn 8 "$server" kv node --id 1 --listen "$(at 8)" --data store --join "1=$(at 8)" --json \
        $(keys server --node-key 1=server.pub --admin client.pub,server.pub)
    eventually kv health
    records kv
    json 0 kv health
    json 0 kv write-once final value
    json 0 kv lease grant 600
    lease=$(tr -dc 0-9 <stdout)
    json 0 kv put leased value --lease "$lease"
    json 0 kv list
    json 0 kv lease renew "$lease"
    json 0 kv lease revoke "$lease"
    json 0 kv change-membership 1
    json 1 kv remove-learner 1
    json 0 kv backup saved
    json 0 restore saved --id 1 --data restored --join "1=$(at 9)"
    json 0 kv bench --seconds 1 --clients 1
    until_printed '"deleted":true' watch binary --after 1
    until_printed '"held":true' lock door
    until_printed '"held":true' elect leader me

    spawn 1 "$server" chain node --id 1 --listen "$(at 1)" --data replica --control "$(at 8)" \
        --lease-ms 10000 --json $(keys server --node-key 1=server.pub --{allow=client,peer=server}.pub)
    eventually chain status
    records chain
    json 0 chain bench --seconds 1 --clients 1
    finish 1 "chain node" TERM
    finish 8 "kv node" TERM
    json_keys "chain node" out1
    json_keys "kv node" out8
}

files
resume
tunnel
perf
stores
