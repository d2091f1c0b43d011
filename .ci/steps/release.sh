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
    timeout 600 tests/kv_upgrade.sh {"$tools/$release/",}target/debug/examples/kv | sed 's/^/= /'
    cargo build -p aqueduct-cli
    timeout 1800 tests/chain_upgrade.sh target/debug/aqueduct | sed 's/^/= /'
}

# cargo-semver-checks does not follow re-exports into other crates, so each crate is compared with
# the part of the release that it now holds. tests/compat covers the facade.
step_semver() {
    local old=$tools/$release/target/doc/aqueduct.json crate
    need_crate cargo-semver-checks 0.51.0
    use_scratch
    export RUSTC_BOOTSTRAP=1
    export RUSTDOCFLAGS='-Zunstable-options --output-format json --document-hidden-items'
    release_cargo doc --locked --no-deps --all-features --lib -p aqueduct
    python3 tests/compat/generate.py <"$old" | diff - tests/compat/api.rs.in
    cargo doc --no-deps --all-features --target-dir target/semver \
        --package=aqueduct-{proto,net,sim,rpc,raft,kv}
    for crate in proto net sim rpc raft kv; do
        python3 tests/compat/baseline.py "$crate" <"$old" >"$scratch/baseline.json"
        cargo semver-checks --release-type minor --baseline-rustdoc "$scratch/baseline.json" \
            --current-rustdoc "target/semver/doc/aqueduct_$crate.json" 2>&1 |
            sed "s/^ *Checked /= $crate: /"
    done
}
