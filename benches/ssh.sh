#!/usr/bin/env bash
# Compares rsync over `aqueduct ssh` and over ssh with CUBIC, on 100 Mbit/s, 40 ms and 1% loss. The
# times include the logins. With `echo`, it instead compares logins and keystrokes with ssh and mosh,
# on 10 Mbit/s, 100 ms and 5% loss. Usage: benches/ssh.sh AQUEDUCT LINKEM [SEEDS [echo]]
export typist=$(realpath "$(dirname "$0")/ssh_echo.py")
source "$(dirname "$0")/record.sh"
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
        record "rsync ${direction}load" "$1" Mbit/s "$(jq -n "$(wc -c <"$3") * 8e4 / $(($(date +%s%N) - start)) | round / 10")"
        cmp "$3" copy
        rm copy
    done
}
clients() {
    use_cubic
    copy aqueduct "$aqueduct ssh --no-fallback --remote-path $aqueduct" large
    copy ssh ssh small
}

version() { "$@" 2>&1 | grep -oE '[0-9]+[.][0-9]+' | sed -n 1p; }
typists() {
    use_cubic
    LC_ALL=C.UTF-8 TERM=xterm python3 "$typist" measure \
        "aqueduct=$aqueduct ssh --no-fallback --remote-path $aqueduct -tF ssh_config $server sh $PWD/prompt" \
        "OpenSSH $(version ssh -V) with CUBIC=ssh -tF ssh_config $server sh $PWD/prompt" \
        "mosh $(version mosh --version) without prediction=mosh --predict=never --ssh='ssh -F ssh_config' $server sh $PWD/prompt"
}

if [ "${4:-}" = echo ]; then
    echo 'echo ready; cat >/dev/null' >prompt
    for seed in $(seq "$3"); do
        over "--rate 10mbit --delay 50ms --loss 5% --no-hot --seed $seed" sshd typists
    done | python3 "$typist" report
    exit
fi

# Each takes about 15 s.
head -c 150000000 /dev/urandom >large
head -c 5000000 large >small
for seed in $(seq "${3:-3}"); do
    over "--rate 100mbit --delay 20ms --loss 1% --seed $seed" sshd clients
done
