#!/usr/bin/env bash
# Installs the output of packaging/build.sh in a clean Debian root, and logs in through it.
# Usage: tests/shell/cli_package.sh DIRECTORY
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
chmod 755 "$work"

# A static program runs in a root without libraries.
mkdir "$work/empty"
tar -C "$work/empty" --strip-components 1 -xf "$1"/aqueduct-*.tar.gz
chroot "$work/empty" /bin/aqueduct --version

documents=$work/empty/share/doc/aqueduct
licenses=$(zcat "$documents"/{dependencies,rust-library.html}.gz)
for notice in 'Rich Felker' 'Rust Standard Library' 'Hao Hou' '---- src/spin/LICENSE' '---- third_party/fiat/LICENSE'; do
    [[ $licenses = *"$notice"* ]] || { echo "error: the licenses lack '$notice'" >&2 && exit 1; }
done

unshare --mount mmdebstrap --quiet --variant essential --include openssh-server,iproute2,man-db,mount bookworm "$work/debian"
cp "$1"/aqueduct_*.deb "$work/debian/aqueduct.deb"
cat >"$work/debian/test.sh" <<'END'
mount -t proc none /proc
ip link set lo up
dpkg --install /aqueduct.deb >/dev/null
[[ $(man aqueduct-ssh) = *--no-fallback* ]]
source /usr/share/bash-completion/completions/aqueduct
complete -p aqueduct >/dev/null
program=$(sed -n 's/^ExecStart=\([^ ]*\).*/\1/p' /usr/lib/systemd/system/aqueduct.service)
"/usr/bin/$program" --version >/dev/null

mkdir -p /run/sshd ~/.ssh
ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
cp ~/.ssh/{id_ed25519.pub,authorized_keys}
echo "127.0.0.1 $(</etc/ssh/ssh_host_ed25519_key.pub)" >~/.ssh/known_hosts
/usr/sbin/sshd
until [ -s /run/sshd.pid ]; do sleep 0.1; done
[[ $(aqueduct ssh --no-fallback 127.0.0.1 ss -Hlunp) = *:60001*aqueduct* ]]
aqueduct ssh --no-fallback 127.0.0.1 cat </aqueduct.deb | cmp - /aqueduct.deb

dpkg --purge aqueduct >/dev/null
[ -z "$(find /usr -name '*aqueduct*')" ]
echo "the package installs, carries a login, and is removed completely"
END
timeout -s KILL 120 unshare --mount --net --pid --kill-child chroot "$work/debian" \
    env -i HOME=/root PATH=/usr/sbin:/usr/bin:/sbin:/bin bash -euo pipefail /test.sh </dev/null
