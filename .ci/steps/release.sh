# Compatibility with the earlier releases. The first is one crate, and has neither secure mode nor
# the command.

releases=(0fa8c88 caf9491 09db6343 05ccb487 fe9ba310 38c18224)
last_release=${releases[-1]}
# Long sessions and rolling upgrades start from the oldest release of each format, and from the last.
upgraded_releases=(
    0fa8c88  # Raft log 1, snapshot 1, and state.redb without a version
    caf9491  # state.redb 1 and chain 1
    09db6343 # chain 2
    05ccb487 # the digest
    "$last_release"
)
# The crates that `aqueduct` re-exports.
crates=(proto net secure sim rpc raft kv chain)

# cargo_of VERSION ARGUMENT...: runs cargo in a copy of a release, or here for `current`.
cargo_of() (
    [ "$1" != current ] || exec cargo "${@:2}"
    local copy=$tools/releases/$1/source
    if [ ! -e "$copy/wrapper" ]; then
        mkdir -p "$copy/.cargo"
        git archive "$1" | tar -x -C "$copy"
        # Dependencies get today's debug profile. The release's own crates are not optimized.
        sed -n '/^\[profile.release\]/q; /^\[profile.dev\]/,$p' Cargo.toml |
            sed -e '1a opt-level = 0' -e '/^aqueduct/s/opt-level = ./opt-level = 0/' \
                >"$copy/.cargo/config.toml"
        script "$copy/wrapper" 'exec "$@"'
    fi
    cd "$copy"
    # All versions share compiled dependencies. Cargo hashes the wrapper's path into the file names
    # of workspace members, which it would otherwise confuse: their names and versions are the same.
    RUSTC_WORKSPACE_WRAPPER=$PWD/wrapper CARGO_BUILD_BUILD_DIR=$root/target CARGO_INCREMENTAL=0 \
        CARGO_TARGET_DIR=$(target_of "$1") cargo --locked "${@:2}"
)

target_of() { if [ "$1" = current ]; then echo "$root/target"; else echo "$tools/releases/$1"; fi; }

# cached FUNCTION VERSION INPUTS: calls the function with the version, unless that is a release for
# which the same code has succeeded with the same inputs.
cached() {
    local stamp key
    stamp=$(target_of "$2")/$1.stamp
    key=$({ declare -f "$1" && echo "$3"; } | sha256sum)
    if [ "$2" = current ] || ! grep -qsxF "$key" "$stamp"; then
        rm -f "$stamp"
        "$1" "$2"
        echo "$key" >"$stamp"
    fi
}

# script FILE COMMAND
script() {
    printf '#!/bin/sh\n%s\n' "$2" >"$1"
    chmod +x "$1"
}

# build_programs VERSION
build_programs() {
    local targets=(--bin aqueduct) library
    [ "$1" != 0fa8c88 ] || targets=(--features kv)
    library=$(cargo_of "$1" build "${targets[@]}" --example={echo,file_transfer,kv} \
        --message-format json-render-diagnostics | grep -o '[^"]*/libaqueduct-[0-9a-f]*\.rlib')
    rustc --edition 2024 tests/compat/rpc.rs --extern "aqueduct=$library" -L target/debug/deps \
        -o "$(target_of "$1")/debug/examples/rpc"
}

# need_programs VERSION...: sets ${bin[VERSION]} to the directory of each version's programs.
need_programs() {
    local version
    declare -gA bin
    for version; do
        cached build_programs "$version" "$(<tests/compat/rpc.rs)"
        bin[$version]=$(target_of "$version")/debug
    done
}

# rpc_between CLIENT_DIRECTORY SERVER_DIRECTORY
rpc_between() {
    serve "$2/rpc"
    timeout 60 "$1/rpc" "$address"
}

# same_flags RELEASE PROGRAM...
same_flags() {
    local program
    for program in "${@:2}"; do
        python3 tests/compat/flags.py {"${bin[$1]}","${bin[current]}"}/"$program" |
            sed "s|^|= $1/$program: |"
    done
}

step_interop() {
    local release exchange length
    need_apt jq jq
    need_apt socat socat
    use_scratch
    need_programs "${releases[@]}" current
    for release in "${releases[@]}"; do
        for exchange in echo_between file_between rpc_between; do
            "$exchange" "${bin[$release]}/examples" "${bin[current]}/examples"
            "$exchange" "${bin[current]}/examples" "${bin[$release]}/examples"
            echo "= $exchange $release and this tree, in both directions"
        done
    done
    same_flags 0fa8c88 examples/{echo,file_transfer,kv}
    for release in "${releases[@]:1}"; do
        # The kv example of these releases is the command's `kv`.
        same_flags "$release" examples/{echo,file_transfer} aqueduct &
        length=short
        [[ " ${upgraded_releases[*]} " != *" $release "* ]] || length=long
        timeout 900 tests/shell/cli_interop.sh {"${bin[$release]}","${bin[current]}"}/aqueduct $length |
            sed "s/^/= $release: /"
        wait $!
    done
}

step_upgrade() {
    local release
    need_programs "${upgraded_releases[@]}" current
    for release in "${upgraded_releases[@]}"; do
        timeout 600 tests/shell/kv_upgrade.sh {"${bin[$release]}","${bin[current]}"}/examples/kv |
            sed "s/^/= $release: /"
    done
    for release in "${upgraded_releases[@]:1}"; do
        timeout 600 tests/shell/kv_upgrade.sh {"${bin[$release]}","${bin[current]}"}/examples/kv \
            "${bin[$release]}/aqueduct" | sed "s/^/= $release, secure: /"
        timeout 1800 tests/shell/chain_upgrade.sh {"${bin[$release]}","${bin[current]}"}/aqueduct |
            sed "s/^/= $release: /"
    done
}

# released_features COMMIT: prints the features of a commit, as cargo arguments.
released_features() {
    git show "$1:Cargo.toml" |
        sed -n '/^\[features\]/,/^\[/s/^\([a-z_]*\) = .*/--features=\1/p' | sort -u | grep .
}

# rustdoc_json VERSION: writes a JSON file for each crate to doc/ in that version's target directory.
rustdoc_json() {
    local packages=(aqueduct "${crates[@]/#/aqueduct-}") features
    features=$(released_features "${1/current/HEAD}")
    rm -f "$(target_of "$1")"/doc/*.json
    # If build scripts saw this variable, cargo would compile the dependencies again.
    script target/ci/rustdoc 'RUSTC_BOOTSTRAP=1 exec rustdoc "$@"'
    RUSTDOC=$root/target/ci/rustdoc \
        RUSTDOCFLAGS='-Zunstable-options --output-format json --document-hidden-items' \
        cargo_of "$1" doc --no-deps --lib "${packages[@]/#/--package=}" $features >&2
}

# need_json RELEASE: sets $released_json to the directory of that release's rustdoc JSON.
need_json() {
    cached rustdoc_json "$1" "$(rustdoc -vV) ${crates[*]}"
    released_json=$(target_of "$1")/doc
}

# Generates a use of every public item of the last release, and compiles it against this tree. That
# covers its predecessors, except for `range_set`, `recovery` and `stream`, hidden after caf9491.
step_released_api() {
    local release features
    export AQUEDUCT_RELEASED_API=$root/target/ci/released_api.rs
    : >"$AQUEDUCT_RELEASED_API"
    for release in caf9491 "$last_release"; do
        need_json "$release"
        python3 tests/compat/generate.py "$released_json"/*.json >"target/ci/$release.rs"
        grep -q aqueduct::kv:: "target/ci/$release.rs" || fail "the optional features were left out"
        echo "= $(wc -l <"target/ci/$release.rs") uses of the API of $release"
        cat "target/ci/$release.rs" >>"$AQUEDUCT_RELEASED_API"
    done
    cp Cargo.lock tests/compat
    features=$(released_features "$last_release" | sed 's|=|=aqueduct/|')
    cargo clippy --manifest-path tests/compat/Cargo.toml --lib --examples $features -- -D warnings
}

# cargo-semver-checks does not follow re-exports into other crates, so each crate is compared on its
# own. step_released_api covers the facade.
step_semver() {
    local crate
    need_crate cargo-semver-checks 0.51.0
    use_scratch
    need_json "$last_release"
    rustdoc_json current
    for crate in "${crates[@]}"; do
        python3 tests/compat/baseline.py <"$released_json/aqueduct_$crate.json" >"$scratch/baseline.json"
        cargo semver-checks --release-type minor --baseline-rustdoc "$scratch/baseline.json" \
            --current-rustdoc "target/doc/aqueduct_$crate.json" 2>&1 |
            sed "s/^ *Checked /= $last_release, $crate: /"
    done
}
