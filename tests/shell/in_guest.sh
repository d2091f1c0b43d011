#!/usr/bin/env bash
# Runs a command as root on another Linux kernel, in an emulated machine, and exits with its status.
# The guest can read the host's files, and has no network but its own. DIRECTORY holds the unpacked
# Debian packages of the kernel and of busybox-static. It fails unless the kernel is of the SERIES.
# Usage: tests/shell/in_guest.sh DIRECTORY SERIES COMMAND...
set -euo pipefail
packages=$(realpath "$1")
release=$(ls "$packages/lib/modules")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work"/{initrd,initrd/host}
cd "$work/initrd"

cp "$packages/bin/busybox" .
modprobe --dirname "$packages" --set-version "$release" --show-depends --all virtio_pci 9pnet_virtio 9p |
    awk '$1 == "insmod" && !seen[$2]++ { print $2 }' >../modules
xargs -a ../modules cp -t .
xargs -a ../modules basename -a >modules
cat >init <<'END'
#!/busybox sh
set -e
for module in $(/busybox cat modules); do /busybox insmod "$module"; done
/busybox mount -t 9p -o ro,cache=loose,msize=512000 host /host
/busybox mount -t tmpfs tmpfs /host/run
/busybox cp command /host/run
exec /busybox switch_root /host /bin/bash /run/command
END
chmod +x init

# The second serial port carries the output, and the third the status.
{
    export -p
    printf 'cd %q\npackages=%q series=%q\n' "$OLDPWD" "$packages" "$2"
    printf 'set --' && printf ' %q' "${@:3}" && echo
    cat <<'END'
set -e
mount -t devtmpfs devtmpfs /dev
exec >/dev/ttyS1 2>&1 </dev/null
stty -F /dev/ttyS1 -opost
mount -t proc proc /proc
mount -t sysfs sysfs /sys
export TMPDIR=/run/tmp
mkdir -m 1777 $TMPDIR

echo "Linux $(uname -r)"
[[ $(uname -r) = "$series".* ]] || { echo "error: this is not Linux $series" && exit 1; }
printf '#!/bin/bash\nexec /sbin/modprobe --dirname %q "$@"\n' "$packages" >/run/modprobe
chmod +x /run/modprobe
echo /run/modprobe >/proc/sys/kernel/modprobe
ip link set lo up
# These are the limits that systemd sets.
ulimit -Hn 524288
ulimit -Sn 1024

set +e
"$@" 2>&1 | cat
echo -n "${PIPESTATUS[0]}" >/dev/ttyS2
stty -F /dev/ttyS1 drain -opost
END
} >command
find . | ./busybox cpio -o -H newc >../cpio 2>/dev/null

# With -icount, the guest's clock counts its instructions, so a slow or busy host causes no timeout.
# The end of the first process makes the kernel panic, and that ends the emulator.
cd "$work"
timeout --foreground -k 5 5400 qemu-system-x86_64 -accel tcg -icount shift=0 -cpu Westmere -m 4096 \
    -nodefaults -display none -no-reboot -kernel "$packages/boot/vmlinuz-$release" -initrd cpio \
    -append 'console=ttyS0 quiet panic=-1 mitigations=off norandmaps' \
    -virtfs local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap \
    -serial file:console -serial stdio -serial file:status </dev/null || true
[ -s status ] || { tail -n 40 console && echo "error: the command did not finish in the guest" && exit 1; } >&2
exit "$(<status)"
