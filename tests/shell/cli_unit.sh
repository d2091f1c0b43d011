#!/usr/bin/env bash
# Has systemd verify the manual's unit, with each of its commands.
# Usage: tests/shell/cli_unit.sh AQUEDUCT
set -euo pipefail
aqueduct=$(realpath "$1") work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
blocks=$(sed -n '/^```ini$/,/^```$/p' "$(dirname "$0")/../../docs/CLI.md" | sed "s|^ExecStart=aqueduct |ExecStart=$aqueduct |")
unit=$(sed -n '/^\[Unit\]$/,/^WantedBy=/p' <<<"$blocks")
mapfile -t commands < <(grep '^ExecStart=' <<<"$blocks")
[ ${#commands[@]} = 3 ]
for command in "${commands[@]}"; do
    sed "s|^ExecStart=.*|$command|" <<<"$unit" >"$work/aqueduct.service"
    # It reports an unknown setting only as text.
    report=$(systemd-analyze verify "$work/aqueduct.service" 2>&1) && [ -z "$report" ] || {
        echo "error: $command: $report" >&2
        exit 1
    }
done
echo "systemd accepts the unit of the server, the client and the receiver"
