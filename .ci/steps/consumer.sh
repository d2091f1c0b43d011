# Checks from a package outside the workspace, where no dev-dependency adds features.

# consumer DEPENDENCY: enters a package in $scratch with `aqueduct = { DEPENDENCY }`.
consumer() {
    mkdir -p "$scratch/consumer/src"
    cd "$scratch/consumer"
    touch src/lib.rs
    cp "$root/Cargo.lock" .
    printf '[package]\nname = "consumer"\nedition = "2024"\n\n[dependencies]\n' >Cargo.toml
    echo "aqueduct = { $1 }" >>Cargo.toml
}

path_consumer() {
    use_scratch
    mapfile -t features < <(sed -n '/^\[features\]/,/^$/s/^\([a-z]*\) = .*/\1/p' Cargo.toml |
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

step_features() {
    path_consumer
    check_features
    for feature in "${features[@]}"; do
        # These have large dependencies, and are left to step_feature_pairs.
        [[ $feature =~ ^(raft|kv|chain|axum|hyper|tonic)$ ]] || check_features "$feature"
    done
    check_features rpc tokio
    check_features mio tokio
    check_features sim trace
}

step_feature_pairs() {
    path_consumer
    for first in "${!features[@]}"; do
        check_features "${features[first]}"
        for second in "${features[@]:first+1}"; do
            check_features "${features[first]}" "$second"
        done
    done
    # Another crate in the application's build may enable this, which changes openraft's traits.
    echo 'openraft = { version = "0.9", features = ["generic-snapshot-data"] }' >>Cargo.toml
    check_features raft
}

# Leaves out `raft`, `kv` and `chain`, because redb needs a newer compiler.
step_msrv() {
    local version
    version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    need_conda "rust-$version" "rust=$version.0"
    rustc --version | grep -F "rustc $version." | sed 's/^/= /'
    path_consumer
    CARGO_TARGET_DIR=$root/target/msrv check_features trace rpc futures mio sim axum tonic secure
}

# Compiles, but does not link or run, for other systems.
step_other_targets() {
    local version target
    local targets=(x86_64-pc-windows-msvc aarch64-apple-darwin aarch64-linux-android
        armv7-linux-androideabi)
    version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml).0
    need_conda "rust-$version-targets" "rust=$version" \
        $(printf "rust-std-%s=$version " "${targets[@]}" wasm32-unknown-unknown)
    path_consumer
    export CARGO_TARGET_DIR=$root/target/msrv
    for target in "${targets[@]}"; do
        CARGO_BUILD_TARGET=$target check_features runtime
        CARGO_BUILD_TARGET=$target check_features trace rpc futures mio sim
        echo "= $target"
    done
    CARGO_BUILD_TARGET=wasm32-unknown-unknown check_features
    echo "= wasm32-unknown-unknown, without the runtime"
}

# Transfers data with aqueduct from a git URL (the last commit) and from `cargo package`.
step_packaging() {
    local crates=(aqueduct aqueduct-{proto,net,secure,sim,rpc,raft,kv,chain}) crate
    use_scratch
    cargo package --no-verify --allow-dirty --target-dir "$scratch" "${crates[@]/#/--package=}"

    consumer "git = \"file://$root\", rev = \"$(git rev-parse HEAD)\""
    cp "$root/tests/compat/consumer.rs" src/main.rs
    timeout 600 cargo run | sed 's/^/= from git: /'
    cargo install --locked --debug --git "file://$root" --root "$scratch" aqueduct-cli
    "$scratch/bin/aqueduct" --version | sed 's/^/= from git: /'

    consumer 'version = "*", features = ["chain", "mio", "secure", "sim", "trace"]'
    echo '[patch.crates-io]' >>Cargo.toml
    for crate in "${crates[@]}"; do
        mkdir "../$crate"
        tar -xf "../package/$crate"-[0-9]*.crate -C "../$crate" --strip-components 1
        echo "$crate.path = \"../$crate\"" >>Cargo.toml
    done
    timeout 600 cargo run | sed 's/^/= from packages: /'
}
