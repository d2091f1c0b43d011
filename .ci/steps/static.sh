# Checks that run no aqueduct code.

# Packages outside the workspace.
separate=(benches/compare benches/linkem examples/ecosystem fuzz)

step_format() {
    cargo fmt --all -- --check
    for package in "${separate[@]}" tests/checks/compat; do
        cargo fmt --manifest-path "$package/Cargo.toml" -- --check
    done
}

step_lints() {
    cargo clippy --locked --workspace --all-targets --all-features -- -D warnings
    # `--all-targets` leaves out a benchmark that has `bench = false`.
    cargo clippy --locked --workspace --bench '*' --all-features -- -D warnings
}

step_other_packages() {
    # As in the workspace, so that these packages share its checked dependencies.
    export CARGO_PROFILE_DEV_{OPT_LEVEL=0,DEBUG=false,CODEGEN_UNITS=16} CARGO_INCREMENTAL=0
    for package in "${separate[@]}"; do
        # The fuzz targets use parts of the core that only this flag exports.
        RUSTFLAGS=$([ "$package" != fuzz ] || echo --cfg fuzzing) \
            cargo clippy --locked --manifest-path "$package/Cargo.toml" --all-targets --all-features -- -D warnings
    done
}

# The README's command for the API reference.
step_reference() {
    local command page
    command=$(grep -o 'cargo doc [^`]*' README.md)
    rm -rf target/doc
    RUSTDOCFLAGS='-D warnings' ${command% --open}
    for page in struct.Stream secure/struct.Security raft/struct.RaftNode protocol/drive/index; do
        [ -e "target/doc/aqueduct/$page.html" ] || fail "the reference lacks $page"
    done
}

# rustdoc checks the links of an item only in the crate that defines it.
step_documentation() { RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --all-features; }

step_runner() { tests/shell/ci_runner.sh; }

step_tidy() { cargo test -p aqueduct-tidy; }

# Keeps the README's first command quick to build.
step_dependencies() {
    local packages count
    packages=$(RUSTC_BOOTSTRAP=1 cargo build --release -p aqueduct --example file_transfer \
        -Zunstable-options --unit-graph | grep -oE '"pkg_id":"[^"]*"' | sort -u)
    count=$(wc -l <<<"$packages")
    echo "= file_transfer builds $count packages"
    [ "$count" -le 75 ] || fail "the limit is 75 packages"
}

deny() {
    command -v cargo-deny || need_conda cargo-deny cargo-deny=0.19
    cargo deny --workspace check "$@"
}

step_supply_chain() { deny bans licenses sources; }

# Downloads the RustSec database.
step_advisories() { deny advisories; }
