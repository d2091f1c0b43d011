#!/usr/bin/env bash
# Compares the synchronous commits of PostgreSQL through the tunnel and over kernel TCP. The standby is
# behind 30 Mbit/s, 200 ms and 1.5% loss, and pgbench runs beside the primary.
# Usage: benches/postgres.sh AQUEDUCT LINKEM [SEEDS [FIRST_SEED]]
source "$(dirname "$0")/record.sh"
source "$(dirname "$0")/../tests/shell/cli_link.sh"
PATH=$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -1):$PATH
export PGHOST=$PWD/database PGUSER=postgres as_postgres='setpriv --reuid postgres --regid postgres --clear-groups'

# start NAME OPTION...: runs a server with a Unix socket. Both share one disk, so neither syncs it.
start() { $as_postgres postgres -D "$PGHOST/$1" -k "$PGHOST" -c fsync=off "${@:2}" >&2 & }
query() { psql -p "$1" -Atc "$2" 2>/dev/null; }
await() { until [ "$(query "$1" "$2")" = "$3" ]; do sleep 0.1; done; }
use() { [ "$1" = tunnel ] || ip route change $(ip route show 10.88.0.0/24) congctl "$1"; }

primary() {
    use "$1"
    start primary -h '*' -c 'synchronous_standby_names=*'
    tunnel_server 5432
    wait
}

standby() {
    local host=$server balance='select count(*), sum(delta) from pgbench_history' rate
    use "$1"
    if [ "$1" = tunnel ]; then
        host=127.0.0.1
        tunnel_client 5432
    fi
    await 5432 'select 1' 1
    start standby -h '' -p 5433 -c "primary_conninfo=host=$host port=5432 user=postgres sslmode=disable"
    await 5432 "select sync_state || ' ' || state from pg_stat_replication" 'sync streaming'
    rate=$(pgbench --no-vacuum --client 8 --time 30 | sed -n 's/^tps = \([0-9.]*\).*/\1/p')
    await 5433 "$balance" "$(query 5432 "$balance")"
    record PostgreSQL "$1" commits/s "$rate"
    # An immediate shutdown does not wait for the other server.
    for name in standby primary; do $as_postgres pg_ctl -D "$PGHOST/$name" -s -m immediate stop; done
}

chmod 711 .
install -d -o postgres database
$as_postgres initdb --no-sync -A trust database/first >/dev/null
echo 'host replication postgres 10.88.0.0/24 trust' >>database/first/pg_hba.conf
$as_postgres pg_ctl -D database/first -s -l database/log -o "-h '' -k $PGHOST -c fsync=off" start
pgbench --initialize --quiet --scale 10 2>log || loaded=no
$as_postgres pg_ctl -D database/first -s stop
[ -z "${loaded-}" ] || fail "$(<log)"

for seed in $(seq "${4:-1}" "${3:-3}"); do
    for transport in tunnel bbr cubic; do
        rm -rf database/{primary,standby}
        for name in primary standby; do cp -a database/first "database/$name"; done
        $as_postgres touch database/standby/standby.signal
        over "--rate 30mbit --delay 100ms --loss 1.5% --no-hot --seed $seed" primary standby $transport
    done
done
