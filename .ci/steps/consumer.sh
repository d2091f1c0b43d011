# Checks from a package outside the workspace, where no dev-dependency adds features.

# consumer DEPENDENCY: enters a package in $scratch with `aqueduct = { DEPENDENCY }`.
consumer() {
    mkdir -p "$scratch/consumer/src"
    cd "$scratch/consumer"
    echo 'pub use aqueduct;' >src/lib.rs
    cp "$root/Cargo.lock" .
    printf '[package]\nname = "consumer"\nedition = "2024"\n\n[dependencies]\n' >Cargo.toml
    echo "aqueduct = { $1 }" >>Cargo.toml
}

path_consumer() {
    use_scratch
    mapfile -t features < <(sed -n '/^\[features\]/,/^$/s/^\([a-z-]*\) = .*/\1/p' Cargo.toml |
        grep -vx default)
    [ ${#features[@]} -gt 0 ] || fail "found no features in Cargo.toml"
    consumer "path = \"$root\", default-features = false"
}

# Compiles aqueduct with the given features, and fails on a warning.
check_features() {
    echo "features: $*"
    cargo check --features "${*/#/aqueduct/}" 2>&1 | tee check.log
    if grep -q '^warning' check.log; then
        fail "warnings with features: $*"
    fi
}

# Each combination compiles the core again, so only step_feature_pairs tries them all.
step_features() {
    path_consumer
    check_features
    check_features runtime
    check_features tokio
    if cargo tree --edges features --features aqueduct/sim,aqueduct/chain,aqueduct/axum |
        grep 'tokio feature "test-util"'; then
        fail "only the feature sim-tokio may enable tokio's test-util"
    fi
}

step_feature_pairs() {
    path_consumer
    for first in "${!features[@]}"; do
        check_features "${features[first]}"
        for second in "${features[@]:first+1}"; do
            check_features "${features[first]}" "$second"
        done
    done
    check_features mio sim trace
    check_features raft single-term-leader
}

# Compiles, but does not link or run, for other systems.
step_other_targets() {
    local target
    path_consumer
    for target in x86_64-pc-windows-msvc aarch64-apple-darwin aarch64-linux-android; do
        cross $target
        check_features runtime
        check_features trace rpc futures mio sim
        echo "= $target"
    done
    cross wasm32-unknown-unknown
    check_features
    echo "= wasm32-unknown-unknown, without the runtime"
}

# command_transfers ORIGIN ARGUMENT...: installs the command, and sends a file in secure mode.
command_transfers() {
    local prefix=$scratch/$1
    local aqueduct=$prefix/bin/aqueduct
    cargo install --debug --root "$prefix" "${@:2}"
    "$aqueduct" keygen "$prefix"/{server,client}
    head -c 3000000 /dev/urandom >"$prefix/file"
    serve "$aqueduct" receive 127.0.0.1:0 --once --into "$prefix/inbox" \
        --key "$prefix/server" --allow "$prefix/client.pub"
    timeout 60 "$aqueduct" send "$prefix/file" "$address" \
        --key "$prefix/client" --peer "$prefix/server.pub"
    wait $!
    cmp "$prefix/file" "$prefix/inbox/file"
    echo "= from $1: the command sent a file"
}

# Transfers data with the library and the command, from a git URL (the last commit) and from the
# output of `cargo package`.
step_packaging() {
    # The crates that `aqueduct` re-exports.
    local crates=(proto net secure sim rpc raft kv chain)
    local packages=(aqueduct "${crates[@]/#/aqueduct-}" aqueduct-{tools,cli}) package commit
    commit=$(git rev-parse HEAD)
    use_scratch
    cargo package --no-verify --allow-dirty --target-dir "$scratch" "${packages[@]/#/--package=}"
    # Outside the workspace, its debug profile does not apply.
    export CARGO_PROFILE_DEV_DEBUG=false

    consumer "git = \"file://$root\", rev = \"$commit\""
    cp "$root/tests/checks/compat/consumer.rs" src/main.rs
    timeout 600 cargo run | sed 's/^/= from git: /'
    command_transfers git --locked --git "file://$root" --rev "$commit" aqueduct-cli

    # The unpacked packages take the place of a registry.
    echo '[patch.crates-io]' >../patch.toml
    for package in "${packages[@]}"; do
        mkdir "../$package"
        tar -xf "../package/$package"-[0-9]*.crate -C "../$package" --strip-components 1
        echo "$package.path = \"$scratch/$package\"" >>../patch.toml
    done
    consumer 'version = "*", features = ["chain", "mio", "secure", "sim", "trace"]'
    timeout 600 cargo run --config ../patch.toml | sed 's/^/= from packages: /'
    command_transfers packages --config "$scratch/patch.toml" --path ../aqueduct-cli
}
