#!/usr/bin/env bash
# Runs cli_session.sh between two releases of the `aqueduct` command, in both directions and modes.
# Each session must have the exit codes and JSON keys that the old release has on its own.
# Usage: tests/shell/cli_interop.sh OLD_AQUEDUCT NEW_AQUEDUCT
set -euo pipefail
old=$(realpath "$1") new=$(realpath "$2")
session() { "$(dirname "$0")/cli_session.sh" "${!1}" "${!2}" "$old" "$3" | sort -u; }

compare() {
    local mode=$1 expected actual pair
    expected=$(session old old $mode)
    for pair in "old new" "new old" "new new"; do
        actual=$(session $pair $mode)
        if comm -23 <(echo "$expected") <(echo "$actual") | grep . >&2; then
            echo "error: these results are missing with client and server $pair, $mode" >&2
            exit 1
        fi
    done
    echo "the command interoperates in $mode mode, and keeps $(wc -l <<<"$expected") results of a session"
}

# A session mostly waits, and has its own loopback address, so both modes run at the same time.
compare plaintext &
plaintext=$!
compare secure &
status=0
wait $! || status=$?
wait $plaintext || status=$?
exit $status
