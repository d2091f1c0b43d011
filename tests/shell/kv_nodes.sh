# Runs nodes of `aqueduct kv` as processes in a temporary directory. Scripts source this file.
set -euo pipefail
work=$(mktemp -d)
cd "$work"
declare -A pid
trap 'exec 2>/dev/null; jobs -pr | xargs -r kill -9 || true; wait; cd /; rm -rf "$work"' EXIT

host=127.$((RANDOM % 200 + 20)).$((RANDOM % 250)).1
at() { echo "$host:$((27600 + $1))"; }
all=$(at 1),$(at 2),$(at 3)
join=1=$(at 1),2=$(at 2),3=$(at 3)

fail() {
    echo "error: $*" >&2
    tail -n 20 out? >&2
    exit 1
}

# store kv|chain AQUEDUCT_BINARY: prints the path of a program that runs this subcommand. It adds
# --insecure to a command line that needs it.
store() {
    local program
    program=$(mktemp -p "$work")
    printf '#!/usr/bin/env bash\n%s\nexec %q %s "$@"\n' \
        '[[ $1 == restore || " $* " == *" --key "* ]] || set -- "$@" --insecure' "$2" "$1" >"$program"
    chmod +x "$program"
    echo "$program"
}

# start BINARY ID [FLAG...]
start() {
    "$1" node --id "$2" --listen "$(at "$2")" --data "n$2" ${join:+--join "$join"} "${@:3}" >"out$2" 2>&1 &
    pid[$2]=$!
}

stop() {
    kill "${pid[$1]}"
    wait "${pid[$1]}" || fail "node $1 exited with $? after SIGTERM"
}

# Repeats a command until it succeeds.
eventually() {
    local end=$((SECONDS + 60))
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < end)) || fail "timed out: $*"
        sleep 0.1
    done
}

# prints PATTERN COMMAND...: the command succeeds, and its standard output matches.
prints() {
    local output
    output=$("${@:2}") || fail "failed: ${*:2}"
    [[ $output == $1 ]] || fail "${*:2} printed '$output', expected '$1'"
}

# refuses PATTERN COMMAND...: the command exits with 1, and its standard error matches.
refuses() {
    local output status=0
    output=$("${@:2}" 2>&1 >/dev/null) || status=$?
    [[ $status == 1 && $output == $1 ]] || fail "${*:2} exited with $status: $output"
}
