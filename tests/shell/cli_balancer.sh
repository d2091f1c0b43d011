#!/usr/bin/env bash
# Tests that tunneled connections keep their servers behind nginx's stream module, when the client's
# address changes and when nginx restarts.
# Usage: tests/shell/cli_balancer.sh AQUEDUCT LINKEM
source "$(dirname "$0")/cli_link.sh"

# Echoes, and restarts nginx whenever the client creates the file `restart`.
pool() {
    local port upstreams= nginx
    socat TCP-LISTEN:7000,bind=127.0.0.1,fork,backlog=64 PIPE &
    await_port 7000
    for port in $(seq 4001 $((4000 + $1))); do
        "$aqueduct" tunnel serve "$server:$port" --to 127.0.0.1:7000 --drain 0s --pool $server_keys &
        until ss -Hlun "sport = $port" | grep -q .; do sleep 0.05; done
        upstreams+="server $server:$port; "
    done
    cat >nginx.conf <<END
load_module /usr/lib/nginx/modules/ngx_stream_module.so;
pid $PWD/nginx.pid;
events { worker_connections 4096; }
stream { upstream pool { $upstreams } server { listen $server:4000 udp reuseport; proxy_pass pool; } }
END
    while true; do
        nginx -c "$PWD/nginx.conf" -e stderr -g 'daemon off;' &
        nginx=$!
        until ss -Hlun "sport = 4000" | grep -q .; do sleep 0.05; done
        rm -f restart
        until [ -e restart ]; do sleep 0.05; done
        kill $nginx
        wait $nginx || true
    done
}

# Sends a line on each stream, and expects it back.
exchange() {
    local stream line began=${EPOCHREALTIME/./}
    for stream in "${streams[@]}"; do echo "$1" >&"$stream"; done
    for stream in "${streams[@]}"; do
        read -r -t 20 -u "$stream" line && [ "$line" = "$1" ] || fail "no echo $1"
    done
    echo "${#streams[@]} streams answered $1, in $(((${EPOCHREALTIME/./} - began) / 1000)) ms"
}

client() {
    local device old stream streams=()
    read -r device old < <(ip -4 -o address show scope global | awk '{ print $2, $4 }')
    while [ -e restart ]; do sleep 0.05; done
    "$aqueduct" tunnel connect "$server:4000" --listen 127.0.0.1:7000 --drain 0s $client_keys &
    await_port 7000
    for _ in {1..6}; do
        exec {stream}<>/dev/tcp/127.0.0.1/7000
        streams+=("$stream")
    done
    exchange "from $1 servers" >/dev/null
    ip address del "$old" dev "$device"
    ip address add 10.88.0.9/24 dev "$device"
    exchange "from $1 servers after a new address"
    touch restart
    while [ -e restart ]; do sleep 0.05; done
    exchange "from $1 servers after a restart of nginx"
}

for servers in 3 16; do
    touch restart
    over '--rate 100mbit --delay 50ms --loss 2%' pool client $servers
done
