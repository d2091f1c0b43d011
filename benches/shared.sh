#!/usr/bin/env bash
# Compares the tunnel with kernel CUBIC and BBR on links that several flows share. The three run at
# the same time, each on its own copy of the link. shared.py has the traffic of each scene.
# Usage: benches/shared.sh AQUEDUCT LINKEM [SEEDS [SCENE...]]
export traffic=$(realpath "$(dirname "$0")/shared.py")
source "$(dirname "$0")/record.sh"
source "$(dirname "$0")/../tests/shell/cli_link.sh"

declare -A links=(
    [narrow_uplink]='--down-rate 8mbit --up-rate 448kbit --delay 15ms --down-queue 100kb --up-queue 30kb'
    [both_ways]='--down-rate 8mbit --up-rate 1mbit --delay 20ms --down-queue 200kb --up-queue 64kb'
    [beside_bbr]='--rate 6mbit --delay 20ms --queue 300kb'
    [beside_cubic]='--rate 5mbit --delay 20ms --queue 30kb'
    [policer]='--rate 20mbit --delay 25ms --queue 250kb'
    [short_path]='--down-rate 10mbit --up-rate 50mbit --delay 0.3ms --queue 750kb'
)
scenes=("${@:4}")
[ $# -gt 3 ] || scenes=("${!links[@]}")

# Each of these functions takes a scene and a transport.
servers() {
    [ "$2" != tunnel ] || tunnel_server 7000
    python3 "$traffic" serve &
    wait
}
clients() {
    until [ -s server.pid ] && [ -d "/proc/$(<server.pid)" ]; do sleep 0.05; done
    [ "$2" != tunnel ] || tunnel_client 7000
    value=$(python3 "$traffic" "$1" "$2")
    record "$1" "$2" figure "$value"
}
measure() {
    mkdir -p "$2"
    cp {server,client}{,.pub} "$2"
    cd "$2"
    # A secure handshake can take over 2 ms, which would hide how short this path is.
    [ "$1" != short_path ] || export server_keys=--insecure client_keys=--insecure
    over "${links[$1]} --no-hot --seed $seed" servers clients "$@"
}

for seed in $(seq "${3:-3}"); do
    for scene in "${scenes[@]}"; do
        echo "seed $seed, $scene" >&2
        runs=() failed=
        for transport in tunnel cubic bbr; do
            measure "$scene" $transport &
            runs+=($!)
        done
        for run in "${runs[@]}"; do wait "$run" || failed=yes; done
        [ -z "$failed" ] || fail "$scene has no result"
    done
done
