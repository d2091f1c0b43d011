#!/usr/bin/env bash
# Runs the store and the chain on disks that fail. Needs root, a loop device and a C compiler.
# Usage: tests/shell/kv_bad_disk.sh AQUEDUCT_BINARY [SCENE...]
[ -n "${HAS_OWN_MOUNTS:-}" ] || HAS_OWN_MOUNTS=1 exec unshare -m "$0" "$@"
binary=$(realpath "$1")
source "$(dirname "$0")/kv_nodes.sh"
kv() { "$binary" kv "$@" --nodes "$(at 1)" --insecure; }
chain() { "$binary" chain "$@" --control "$(at 9)" --chain "$name" --insecure; }
spawn() {
    "$binary" "${@:2}" --insecure >"out$1" 2>&1 &
    pid[$1]=$!
}
start_kv() { spawn 1 kv node --id 1 --listen "$(at 1)" --data "$1" --join "1=$(at 1)"; }
start_chain() { spawn 1 chain node --id 1 --listen "$(at 1)" --data "$1" --control "$(at 9)" --chain "$name"; }
has_exited() { ! kill -0 "${pid[1]}" 2>/dev/null; }

# stops_with PATTERN: process 1 exits by itself with code 1, and its output matches.
stops_with() {
    local status=0
    eventually has_exited
    wait "${pid[1]}" || status=$?
    [[ $status == 1 && $(<out1) == $1 ]] || fail "$name: exited with $status, expected '$1'"
}

# With this library, the sync with the number $FAIL_SYNC fails, as does any while the file `broken`
# exists. A failure creates the file `injected`.
cc -shared -fPIC -o failing.so -x c - <<'END'
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>
int fsync(int file) {
    static _Atomic int count;
    if (++count != atoi(getenv("FAIL_SYNC")) && access("broken", F_OK)) return 0;
    close(creat("injected", 0600));
    errno = EIO;
    return -1;
}
int fdatasync(int file) { return fsync(file); }
END
failing() { FAIL_SYNC=$1 LD_PRELOAD=$work/failing.so "${@:2}"; }

# each_sync START PREPARE WORK...: fails each sync of a node in turn, from its start to its exit.
each_sync() {
    local number=0
    is_settled() { [ -e injected ] || "$@"; }
    while name=sync$((++number)); do
        rm -rf injected data
        $2
        failing $number "$1" data
        eventually is_settled "${@:3}" --timeout 1
        [ -e injected ] || kill "${pid[1]}" || true
        eventually has_exited
        [ -e injected ] || break
        stops_with '*Input/output error*'
    done
    wait "${pid[1]}"
    ((number > 10)) || fail "only $number syncs were seen"
}

scene_store_syncs() { each_sync start_kv true kv put a 1; }
scene_chain_syncs() { each_sync start_chain true chain put a 1; }

# Node 1 receives a snapshot from node 2, which was restored from a backup.
scene_snapshot_syncs() {
    start_kv data
    kv put a 1 && kv backup saved
    stop 1
    start_empty() { spawn 1 kv node --id 1 --listen "$(at 1)" --data "$1"; }
    start_source() {
        [ ! -e source ] || { kill -9 "${pid[2]}" && wait "${pid[2]}" || rm -r source; } 2>/dev/null
        "$binary" kv restore saved --id 2 --data source --join "1=$(at 1),2=$(at 2)"
        spawn 2 kv node --id 2 --listen "$(at 2)" --data source
    }
    each_sync start_empty start_source kv get a --eventual
    stop 2
}

# A second after its last write, the log is compacted.
scene_idle_sync() {
    failing 0 start_chain data
    eventually chain put a 1
    for _ in {1..18}; do head -c 1000000 /dev/zero | chain put a; done
    touch broken
    stops_with '*Input/output error*'
    rm broken
}

# The disk is an image whose own file system runs full. What the node acknowledges after its restart
# must be on the disk, which a second mount shows.
cached_pages() {
    mkdir -p pool disk
    mount -t tmpfs -o size=80M none pool
    truncate -s 64M pool/image
    mkfs.ext4 -q -b 4096 -E lazy_itable_init=0 pool/image
    fallocate -l 64M pool/image
    mount -o loop pool/image disk
    fstrim disk
    "start_$1" disk/data
    eventually "$1" put early 1
    for _ in {1..20}; do "$1" put early 1; done
    cat /dev/zero >pool/rest 2>/dev/null || true
    head -c 900000 /dev/urandom | refuses '*' "$1" put large --timeout 2
    stops_with '*os error*'
    rm pool/rest
    "start_$1" disk/data
    eventually "$1" put late 2
    stop 1
    umount disk
    mount -o loop pool/image disk
    "start_$1" disk/data
    prints 1 "$1" get early
    prints 2 "$1" get late
    stop 1
    umount disk
    umount -l pool
}
scene_store_cache() { cached_pages kv; }
scene_chain_cache() { cached_pages chain; }

# The store is larger than the database's cache, so a backup reads a damaged value.
scene_flipped_bit() {
    start_kv data
    { printf intact-value && head -c 900000 /dev/zero; } >value
    for key in a {1..30}; do kv put "$key" <value; done
    for offset in $(grep -abo intact-value data/state/state.redb | cut -d: -f1); do
        printf h | dd of=data/state/state.redb bs=1 seek="$offset" conv=notrunc status=none
    done
    refuses '*cannot back up*' kv backup damaged --timeout 2
    stops_with '*`state.redb` is corrupt*delete that file*'
    rm data/state/state.redb
    start_kv data
    kv get a --raw --timeout 60 | cmp - value
    stop 1
}

spawn 9 chain control --id 1 --data control --control "$(at 9)"
scenes=${*:2}
for scene in ${scenes:-$(compgen -A function scene_ | cut -d_ -f2-)}; do
    name=$scene
    rm -rf data
    "scene_$scene" >/dev/null
    echo "$scene passes"
done
