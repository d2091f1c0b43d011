#!/usr/bin/env bash
# Compares the `aqueduct` command with kcptun, kernel TCP and rsync on 100 Mbit/s and 40 ms.
# With `cpu`, compares its CPU time with that of ssh instead, on an idle machine.
# Usage: benches/cli.sh AQUEDUCT LINKEM [SEEDS [cpu]]
source "$(dirname "$0")/record.sh"
source "$(dirname "$0")/../tests/shell/cli_link.sh"
path='--rate 100mbit --delay 20ms'
export kcptun='--mode fast --datashard 0 --parityshard 0 --mtu 1450 --sndwnd 1024 --rcvwnd 2048 --nocomp --quiet'

servers() {
    iperf3 -s >&2 &
    kcptun-server $kcptun --listen "$server:4000" --target 127.0.0.1:5201 &
    tunnel_server 5201
    start_sshd
    "$aqueduct" receive "$server:9000" --into received $server_keys &
    wait
}
tunnel() { tunnel_client 5201 && goodput 127.0.0.1; }
kcp() {
    kcptun-client $kcptun --localaddr 127.0.0.1:5201 --remoteaddr "$server:4000" &
    await_port 5201 && goodput 127.0.0.1
}
cubic() { goodput "$server" -C cubic; }
seconds() {
    local TIMEFORMAT=%R
    rm -rf received/files && sync
    { time "$@" >/dev/null 2>&3; } 3>&2 2>&1
    diff -r files received/files
}
send() { seconds "$aqueduct" send files "$server:9000" $client_keys; }
over_ssh() { seconds rsync -a -e 'ssh -F ssh_config' files "$server:$PWD/received"; }

# cpu_seconds COMMAND...: prints the time that all CPUs spend while the command runs.
cpu_seconds() {
    local busy=(awk '/^cpu / { print $2 + $3 + $4 + $7 + $8 }' /proc/stat) before
    before=$("${busy[@]}")
    "$@" >&2
    jq -n "($("${busy[@]}") - $before) / $(getconf CLK_TCK)"
}
# Both ends share a loopback route with an MTU of 1500, because the link emulator's time would count.
compare_cpu() {
    ip link set lo up
    ip address add "$server" dev lo
    ip route replace table local local "$server" dev lo mtu 1500
    local ssh='ssh -F ssh_config -c aes128-gcm@openssh.com'
    servers >&2 &
    await_port 22
    $ssh -N -L 6000:127.0.0.1:5201 "$server" &
    "$aqueduct" tunnel connect "$server:5201" --listen 127.0.0.1:6001 $client_keys &
    await_port 6000 && await_port 6001
    for seed in $(seq "$1"); do
        record '2 GiB' 'ssh -L' 'CPU s' "$(cpu_seconds iperf3 -c 127.0.0.1 -p 6000 -n 2G)"
        record '2 GiB' tunnel 'CPU s' "$(cpu_seconds iperf3 -c 127.0.0.1 -p 6001 -n 2G)"
        record files over_ssh 'CPU s' "$(cpu_seconds rsync -a -e "$ssh" files "$server:$PWD/received")"
        diff -r files received/files
        rm -r received/files
        record files send 'CPU s' "$(cpu_seconds "$aqueduct" send files "$server:9000" $client_keys)"
        diff -r files received/files
        rm -r received/files
    done
}

mkdir files
if [ "${4-}" = cpu ]; then
    head -c 10240000 /dev/urandom | split -a 4 -b 1024 - files/
    # The servers end with the PID namespace.
    unshare --net --pid --fork bash -euo pipefail -c "$(declare -f); compare_cpu $3"
    exit
fi
head -c 40960000 /dev/urandom | split -a 4 -b 4096 - files/
for seed in $(seq "${3:-3}"); do
    for loss in 1% 5%; do
        for client in tunnel kcp cubic; do
            rate=$(over "$path --loss $loss --seed $seed" servers $client)
            record "$loss loss" $client Mbit/s "$rate"
        done
    done
    for client in send over_ssh; do
        elapsed=$(over "$path" servers $client)
        record '10,000 files' $client s "$elapsed"
    done
done

idle_server() {
    redis-server --bind 127.0.0.1 --save '' >&2 &
    tunnel_server 6379
    echo $! >server.pid
    wait
}
idle_clients() {
    ulimit -n 4096
    tunnel_client 6379
    python3 -c '
import socket, sys, time
streams = [socket.create_connection(("127.0.0.1", 6379)) for _ in range(1000)]
for stream in streams:
    stream.sendall(b"PING\r\n")
assert all(stream.recv(7) == b"+PONG\r\n" for stream in streams)
time.sleep(5)
for side, pid in zip(["client", "server"], sys.argv[1:]):
    print(side, next(int(it.split()[1]) for it in open(f"/proc/{pid}/status") if "VmRSS" in it) / 1024)
' $! "$(<server.pid)" >memory
    while read -r side size; do record '1,000 idle connections' "$side" MiB "$size"; done <memory
}
for seed in $(seq "${3:-3}"); do
    over "$path" idle_server idle_clients
done
