# Compatibility with the last release.

release=0fa8c88

# Runs cargo in a copy of the release.
release_cargo() (
    mkdir -p "$tools/$release"
    [ -e "$tools/$release/Cargo.toml" ] || git archive "$release" | tar -x -C "$tools/$release"
    cd "$tools/$release"
    CARGO_TARGET_DIR=target cargo "$@"
)

step_interop() {
    local old=$tools/$release/target/release/examples new=target/release/examples
    use_scratch
    release_cargo build --locked --release --example echo --example file_transfer
    cargo build --release --example echo --example file_transfer
    for exchange in echo_between file_between; do
        "$exchange" "$old" "$new"
        "$exchange" "$new" "$old"
        echo "= $exchange $release and this tree, in both directions"
    done
}

step_upgrade() {
    release_cargo build --locked --features kv --example kv
    cargo build --example kv
    timeout 600 tests/shell/kv_upgrade.sh {"$tools/$release/",}target/debug/examples/kv | sed 's/^/= /'
    cargo build -p aqueduct-cli
    timeout 1800 tests/shell/chain_upgrade.sh target/debug/aqueduct | sed 's/^/= /'
}

# Runs `cargo doc` with JSON output. The first argument is the cargo command.
rustdoc_json() {
    RUSTC_BOOTSTRAP=1 \
        RUSTDOCFLAGS='-Zunstable-options --output-format json --document-hidden-items' \
        "$1" doc --no-deps --all-features "${@:2}"
}

# Prints the rustdoc JSON of the release.
release_json() {
    rustdoc_json release_cargo --locked --lib -p aqueduct >&2
    cat "$tools/$release/target/doc/aqueduct.json"
}

# Generates a use of every public item of the release, and compiles it against this tree.
step_released_api() {
    export AQUEDUCT_RELEASED_API=$root/target/ci/released_api.rs
    release_json | python3 tests/compat/generate.py >"$AQUEDUCT_RELEASED_API"
    cp Cargo.lock tests/compat
    cargo clippy --manifest-path tests/compat/Cargo.toml --lib --examples -- -D warnings
    echo "= $(wc -l <"$AQUEDUCT_RELEASED_API") uses of the API of $release compile"
}

# cargo-semver-checks does not follow re-exports into other crates, so each crate is compared with
# the part of the release that it now holds. step_released_api covers the facade.
step_semver() {
    local crate
    need_crate cargo-semver-checks 0.51.0
    use_scratch
    release_json >"$scratch/release.json"
    rustdoc_json cargo --target-dir target/semver --package=aqueduct-{proto,net,sim,rpc,raft,kv}
    for crate in proto net sim rpc raft kv; do
        python3 tests/compat/baseline.py "$crate" <"$scratch/release.json" >"$scratch/baseline.json"
        cargo semver-checks --release-type minor --baseline-rustdoc "$scratch/baseline.json" \
            --current-rustdoc "target/semver/doc/aqueduct_$crate.json" 2>&1 |
            sed "s/^ *Checked /= $crate: /"
    done
}
