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

# Each link between the pages of the manual leads to a packaged file.
links=0
while IFS=: read -r page link; do
    target=$(realpath -m --relative-to "$documents" "${page%/*}/${link#](}")
    [[ $target != @(benches/*|examples/*|tests/*|CONTRIBUTING.md|LICENSE-*) ]] || continue
    [ -e "$documents/$target" ] || { echo "error: the manual lacks $target" >&2 && exit 1; }
    links=$((links + 1))
done < <(grep -roP --include '*.md' '\]\([^)#:]+(?=[)#])' "$documents")
[ $links -gt 0 ]
echo "the manual's $links links hold"

unshare --mount mmdebstrap --quiet --variant essential --include openssh-server,iproute2,man-db,mount,systemd bookworm "$work/debian"
cp "$1"/aqueduct_*.deb "$work/debian/aqueduct.deb"
cat >"$work/debian/test.sh" <<'END'
mount -t proc none /proc
ip link set lo up
dpkg --install /aqueduct.deb >/dev/null
[[ $(man aqueduct-ssh) = *--no-fallback* ]]
source /usr/share/bash-completion/completions/aqueduct
complete -p aqueduct >/dev/null
[ -s /usr/share/doc/aqueduct/docs/CLI.md ]
# It reports an unknown setting only as text.
report=$(systemd-analyze verify aqueduct.service 2>&1) && [ -z "$report" ] || { echo "$report" && exit 1; }
[ "$(systemctl --root / is-enabled aqueduct)" = disabled ]

mkdir -p /run/sshd ~/.ssh
ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
cp ~/.ssh/{id_ed25519.pub,authorized_keys}
echo "127.0.0.1 $(</etc/ssh/ssh_host_ed25519_key.pub)" >~/.ssh/known_hosts
/usr/sbin/sshd -p 22 -p 5432
until [ -s /run/sshd.pid ]; do sleep 0.1; done
[[ $(aqueduct ssh --no-fallback 127.0.0.1 ss -Hlunp) = *:60001*aqueduct* ]]
aqueduct ssh --no-fallback 127.0.0.1 cat </aqueduct.deb | cmp - /aqueduct.deb

# The unit's command, run without root as systemd would run it, leads to port 5432.
mkdir /etc/aqueduct /run/credentials
aqueduct keygen /run/credentials/key /client.key >/dev/null
chown nobody /run/credentials/key
install -m 644 /client.key.pub /etc/aqueduct/clients.pub
CREDENTIALS_DIRECTORY=/run/credentials setpriv --reuid nobody --regid nogroup --clear-groups \
    sh -c "exec $(sed -n 's/^ExecStart=//p' /usr/lib/systemd/system/aqueduct.service)" &
service=$!
until [ -n "$(ss -Hlun sport 4000)" ]; do sleep 0.1; done
aqueduct tunnel connect 127.0.0.1:4000 --listen 127.0.0.1:2222 --key /client.key --peer /run/credentials/key.pub &
until [ -n "$(ss -Hltn sport 2222)" ]; do sleep 0.1; done
ssh -p 2222 -o HostKeyAlias=127.0.0.1 127.0.0.1 cat </aqueduct.deb | cmp - /aqueduct.deb
kill $service
wait $service || [ $? = 130 ]
echo "systemd accepts the unit, and its command serves a tunnel"

dpkg --purge aqueduct >/dev/null
[ -z "$(find /usr -name '*aqueduct*')" ]
echo "the package installs, carries a login, and is removed completely"
END
timeout -s KILL 120 unshare --mount --net --pid --kill-child chroot "$work/debian" \
    env -i HOME=/root PATH=/usr/sbin:/usr/bin:/sbin:/bin bash -euo pipefail /test.sh </dev/null
