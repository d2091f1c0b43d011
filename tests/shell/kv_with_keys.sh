#!/usr/bin/env bash
# Runs kv_cli.sh or chain_cli.sh in secure mode, through a wrapper that replaces --insecure with the
# key flags. Usage: tests/shell/kv_with_keys.sh kv|chain AQUEDUCT_BINARY
set -euo pipefail
export unwrapped=$(realpath "$2") keys=$(mktemp -d)
trap 'rm -rf "$keys"' EXIT
"$unwrapped" keygen "$keys"/{{1..6},control,operator} 2>/dev/null
cat "$keys"/{{1..6},control}.pub >"$keys/servers"

cat >"$keys/wrapper" <<'END'
#!/usr/bin/env bash
[ "${!#}" = --insecure ] || exec "$unwrapped" "$@"
[[ $* =~ --id\ ([0-9]+) ]]
node=(--key "$keys/${BASH_REMATCH[1]}")
for id in {1..6}; do node+=(--node-key "$id=$keys/$id.pub"); done
case $1/$2 in
kv/node) flags=("${node[@]}" --admin "$keys/operator.pub") ;;
chain/node) flags=("${node[@]}" --allow "$keys/operator.pub" --peer "$keys/control.pub") ;;
chain/control)
    flags=(--key "$keys/control" --node-key "1=$keys/control.pub" --replicas "$keys/servers")
    flags+=(--allow "$keys/operator.pub")
    ;;
*) flags=(--key "$keys/operator" --peer "$keys/servers") ;;
esac
exec "$unwrapped" "${@:1:$#-1}" "${flags[@]}"
END
chmod +x "$keys/wrapper"
"$(dirname "$0")/$1_cli.sh" "$keys/wrapper"
