#!/usr/bin/env bash
# Compares rsync over `aqueduct ssh` and over ssh with CUBIC, on 100 Mbit/s, 40 ms and 1% loss. The
# times include the logins. Usage: benches/ssh.sh AQUEDUCT LINKEM [SEEDS]
source "$(dirname "$0")/../tests/shell/cli_link.sh"

use_cubic() { ip route change $(ip route show 10.88.0.0/24) congctl cubic; }
sshd() { use_cubic && start_sshd && wait; }

# copy NAME SHELL FILE
copy() {
    local direction start from to
    for direction in up down; do
        from=$PWD/$3 to=$PWD/copy start=$(date +%s%N)
        [ $direction = up ] && to=$server:$to || from=$server:$from
        rsync -e "$2 -F ssh_config" "$from" "$to"
        echo "rsync $direction, $1: $(jq -n "$(wc -c <"$3") * 8e4 / $(($(date +%s%N) - start)) | round / 10") Mbit/s"
        cmp "$3" copy
        rm copy
    done
}
clients() {
    use_cubic
    copy aqueduct "$aqueduct ssh --no-fallback --remote-path $aqueduct" large
    copy ssh ssh small
}

# Each takes about 15 s.
head -c 150000000 /dev/urandom >large
head -c 5000000 large >small
for seed in $(seq "${3:-3}"); do
    over "--rate 100mbit --delay 20ms --loss 1% --seed $seed" sshd clients
done
