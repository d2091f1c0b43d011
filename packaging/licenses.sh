#!/usr/bin/env bash
# Writes the licenses of all that the static command contains: its crates, musl and Rust's standard
# library. It fails if a text is missing. It needs Debian's musl-tools.
#
# Usage: packaging/licenses.sh OUTPUT_DIRECTORY [OPTION OF CARGO TREE...]
set -euo pipefail
output=$(realpath -e -- "${1:?usage: packaging/licenses.sh OUTPUT_DIRECTORY [OPTION OF CARGO TREE...]}")
cd "$(dirname "$0")/.."
rust=$(rustc --print sysroot)/share/doc/rust
# A shorter file can only refer to a license.
text_bytes_min=200

fail() {
    echo "error: $*" >&2
    exit 1
}

heading() { printf '\n==== %s\n\n' "$*"; }

# mit HOLDERS
mit() { sed "s/<year> <copyright holders>/$1/" "$rust/licenses/MIT.txt"; }

# Prints the license files at any depth of the crate NAME-VERSION.
packed_licenses() {
    local sources=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$1") files file has_text=
    files=$(find "${sources[0]}" -type f -regextype posix-extended ! -name '*.rs' \
        -iregex '.*/((un)?licen[cs]e|copying|copyright|notice)[^/]*' -printf '%P\n' | LC_ALL=C sort)
    for file in $files; do
        printf '\n---- %s\n\n' "$file"
        cat "${sources[0]}/$file"
        # A nested license covers only a part of the crate.
        [[ $file = */* || $(wc -c <"${sources[0]}/$file") -lt $text_bytes_min ]] || has_text=yes
    done
    [ -n "$has_text" ] || fail "$1 comes without the text of its license; add a case to $0"
}

crates=$(cargo tree --locked -p aqueduct-cli "${@:2}" --edges normal,no-proc-macro --prefix none \
    --no-dedupe --format '{p} {l}' | grep -v '^aqueduct' | LC_ALL=C sort -u)
{
    while read -r crate release license; do
        heading "$crate $release: $license"
        # The crates that are named here are published without their license.
        case "$crate: $license" in
        openraft*': MIT OR Apache-2.0') cat "$rust/licenses/Apache-2.0.txt" ;;
        plotters*': MIT') mit '2019-2022 Hao Hou, 2022-2025 The plotters-rs contributors' ;;
        *) packed_licenses "$crate-${release#v}" ;;
        esac
    done <<<"$crates"
    heading 'musl: MIT'
    cat /usr/share/doc/musl/copyright
    heading "Rust's standard library: MIT OR Apache-2.0; rust-library.html.gz has its other notices"
    mit 'The Rust Project Contributors'
    cat "$rust/licenses/Unicode-3.0.txt"
    heading "LLVM's libunwind and compiler-rt: Apache-2.0 WITH LLVM-exception"
    cat "$rust"/licenses/{Apache-2.0,LLVM-exception}.txt
} | gzip -9n >"$output/dependencies.gz"
gzip -9n <"$rust/COPYRIGHT-library.html" >"$output/rust-library.html.gz"
