#!/usr/bin/env bash
# Builds the command as a static x86-64 Linux program, and packs it as a tarball and a Debian package.
# It needs an x86-64 host with dpkg-deb, Debian's musl-tools and Rust's target
# x86_64-unknown-linux-musl.
#
# Usage: packaging/build.sh OUTPUT_DIRECTORY [--features stores]
set -euo pipefail
umask 022
output=$(realpath -m -- "${1:?usage: packaging/build.sh OUTPUT_DIRECTORY [--features stores]}")
cd "$(dirname "$0")/.."
target=x86_64-unknown-linux-musl
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
usr=$root/usr
mkdir -p "$output" "$root/DEBIAN"

PATH=$PATH:$usr/bin cargo install --locked --path src/cli \
    --no-default-features --target $target --no-track --root "$usr" "${@:2}"
aqueduct=$usr/bin/aqueduct
strip "$aqueduct"
version=$("$aqueduct" --version | cut -d ' ' -f 2)

"$aqueduct" man "$usr/share/man/man1"
gzip -9n "$usr"/share/man/man1/*
completions() { "$aqueduct" completions "$1" | install -Dm 644 /dev/stdin "$usr/share/$2"; }
completions bash bash-completion/completions/aqueduct
completions fish fish/vendor_completions.d/aqueduct.fish
completions zsh zsh/vendor-completions/_aqueduct
install -Dm 644 -t "$usr/lib/systemd/system" packaging/aqueduct.service

# The pages keep their paths, so that their links to each other hold.
documents=$usr/share/doc/aqueduct
find README.md CHANGELOG.md SECURITY.md packaging/README.md docs -type f \
    -exec install -Dm 644 {} "$documents/{}" \;

# The program contains the code of its dependencies, so it comes with their licenses.
cat LICENSE-MIT LICENSE-APACHE >"$documents/copyright"
packaging/licenses.sh "$documents" --no-default-features --target $target "${@:2}"

cat >"$root/DEBIAN/control" <<END
Package: aqueduct
Version: ${version/-/\~}
Architecture: amd64
Maintainer: ${DEBFULLNAME:-The aqueduct project}${DEBEMAIL:+ <$DEBEMAIL>}
Installed-Size: $(du -sk "$usr" | cut -f 1)
Recommends: openssh-client
Section: net
Priority: optional
Description: ssh, tunnels and file transfers for bad links
 Carries ssh and other TCP connections over UDP, through packet loss, sleep
 and address changes. It also sends files and diagnoses paths.
END
dpkg-deb --root-owner-group -Zxz --build "$root" "$output/aqueduct_${version}_amd64.deb"
name=aqueduct-$version-$target
mv "$usr" "$work/$name"
tar -C "$work" --owner 0 --group 0 --sort name -czf "$output/$name.tar.gz" "$name"
