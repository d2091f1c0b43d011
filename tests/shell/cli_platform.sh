#!/usr/bin/env bash
# Runs the command of another platform against the native one, in both roles, with keys and 5% loss.
# Usage, as root: tests/shell/cli_platform.sh NATIVE [EMULATOR...] OTHER
set -euo pipefail
[ -n "${ISOLATED-}" ] || ISOLATED=1 exec unshare --net --pid --mount-proc --kill-child "$0" "$@"
native=("$(realpath "$1")") other=("${@:2}")
work=$(mktemp -d)
trap 'code=$?; [ $code = 0 ] || tail ./*.log >&2; rm -rf "$work"' EXIT
cd "$work"
ip link set lo mtu 1500 gso_max_segs 1 up
nft 'add table ip t; add chain ip t in { type filter hook input priority 0; }
    add rule ip t in ip protocol udp numgen random mod 100 < 5 drop'
"${other[@]}" keygen server client 2>keygen.log
server_keys='--key server --allow client.pub' client_keys='--key client --peer server.pub'
mkdir -p tree/small
head -c 2000000 /dev/urandom >tree/large
head -c 100000 /dev/urandom | split -b 2000 - tree/small/
socat -t 60 TCP-LISTEN:7000,bind=127.0.0.1,fork EXEC:cat &

# serve LOG COMMAND...
serve() {
    "${@:2}" 127.0.0.1:0 ${flag:+--tcp} $server_keys 2>"$1" >&2 &
    timeout 60 sh -c "until grep -qs listening $1; do sleep 0.1; done"
    address=$(grep -m1 -oE '127.0.0.1:[0-9]+' "$1")
}

# between CLIENT SERVER
between() {
    local -n client=$1 server=$2
    local flag
    for flag in '' --tcp-only; do
        serve "receive-$2$flag.log" "${server[@]}" receive --into "$2$flag"
        "${client[@]}" send tree "$address" $flag $client_keys 2>send.log
        diff -r tree "$2$flag/tree"
        serve "tunnel-$2$flag.log" "${server[@]}" tunnel serve --to 127.0.0.1:7000
        "${client[@]}" tunnel connect "$address" --stdio $flag $client_keys <tree/large >echoed
        cmp echoed tree/large
    done
    echo "files and a tunnel from the $1 command to the $2 one, over UDP and TCP"
}

notices_a_killed_server() {
    local flag server code
    for flag in '' --tcp-only; do
        serve "killed$flag.log" "${native[@]}" tunnel serve --to 127.0.0.1:7000
        server=$! code=0
        rm -f echoed
        {
            echo hello
            timeout 60 sh -c 'until grep -qs hello echoed; do sleep 0.1; done'
            kill -KILL $server
        } | timeout 60 "${other[@]}" tunnel connect "$address" --stdio $flag $client_keys \
            >echoed 2>lost.log || code=$?
        [ $code = 8 ]
        grep -q hello echoed
        grep -q 'connection lost' lost.log
    done
    echo "the other command notices a killed server, over UDP and TCP"
}

between native other
between other native
notices_a_killed_server
