# The test suites.

# The README's test command.
step_tests() {
    need_apt ip iproute2
    need_apt nft nftables
    need_apt mkfs.ext4 e2fsprogs
    need_apt strace strace
    timeout 2400 cargo test --workspace
    # A test may call cargo. With another environment, it would invalidate this build.
    local again
    again=$(cargo test --workspace --no-run 2>&1)
    if grep Compiling <<<"$again"; then fail "the tests made cargo compile again"; fi
}

# The full tier. The doctests and `tidy` have none. The simulator runs a quarter of its random
# scenarios, because .ci/search draws new ones.
step_sweeps() {
    need_apt ip iproute2
    need_apt nft nftables
    need_apt mkfs.ext4 e2fsprogs
    need_apt strace strace
    AQUEDUCT_FULL=1 AQUEDUCT_SCENARIOS=1250 timeout 7200 cargo test --no-fail-fast --tests \
        --workspace --exclude aqueduct-tidy --features aqueduct-clusters/porcupine \
        --config profile.dev.package.aqueduct-core-tests.opt-level=2 -- --include-ignored
}

step_model() {
    AQUEDUCT_MODEL=3000 timeout 1800 cargo test --config profile.dev.opt-level=2 -p aqueduct-interleavings
}

step_non_root() {
    local variable
    [ "$(id -u)" -eq 0 ] || fail "this step needs root, to run the tests as the user nobody"
    variable=CARGO_TARGET_$(rustc --print host-tuple | tr a-z- A-Z_)_RUNNER
    cargo build --workspace --examples
    ulimit -Sn 1024
    # Without $CARGO the tests use the examples as built, and write nothing to target/.
    export "$variable=setpriv --reuid 65534 --regid 65534 --clear-groups env -u CARGO"
    env -u AQUEDUCT_REQUIRE_ALL timeout 1500 cargo test --no-fail-fast --tests \
        --workspace --exclude={aqueduct-tidy,aqueduct-core-tests}
}

api_suites() { timeout 900 cargo test --workspace --test api -- --skip differential::; }

step_socket_modes() {
    AQUEDUCT_BUSY_POLL=off api_suites
    AQUEDUCT_BUSY_POLL=off AQUEDUCT_OFFLOAD=off api_suites
    AQUEDUCT_BUSY_POLL=always AQUEDUCT_OFFLOAD=off api_suites
}

# The socket backend of other systems, with their errors injected.
step_portable() {
    for AQUEDUCT_EMULATE in macos windows; do
        export AQUEDUCT_EMULATE
        timeout 1500 cargo test --features aqueduct-net/_portable --test api -- \
            --skip={differential,mio_api}::
    done
}

# No member of the workspace enables this feature, so `cargo test --workspace` leaves out its tests.
step_hyper() {
    timeout 900 cargo test "${unoptimized[@]}" -p aqueduct-net --features hyper --lib tokio::tests:: |
        tee target/ci/hyper.out
    grep -q '^test result: ok. [1-9]' target/ci/hyper.out || fail "no test ran"
    timeout 900 cargo test --locked --manifest-path examples/ecosystem/Cargo.toml --features sim --lib |
        grep '^test result: ok. [1-9]'
    local example=(timeout 900 cargo run --locked --manifest-path examples/ecosystem/Cargo.toml
        --features sim --example sim_http)
    "${example[@]}" >target/ci/sim_http.out
    # The second run must see another wall clock.
    sleep 1
    "${example[@]}" | cmp - target/ci/sim_http.out || fail "sim_http does not repeat its run"
}

# The library's default mode, in which a term may have several leaders.
step_several_leaders() {
    CLUSTER_SEEDS=2 timeout 1500 cargo test -p aqueduct-clusters --no-default-features \
        -- r3_ r4_ r9_ r19_
}

step_secure_suites() { tests/shell/secure_suites.sh | sed 's/^test result/= &/'; }

step_tcp() {
    AQUEDUCT_SWITCHES=200 AQUEDUCT_REQUIRE_ALL=1 timeout 1500 \
        cargo test --workspace --test sockets -- --nocapture random_switches | grep 'slowest switch' | sed 's/^/= /'
    tests/shell/tcp_suites.sh | sed 's/^test result/= &/'
}

# The tests of operations, power loss and linearizability, in secure mode.
step_cluster_keys() {
    local program
    need_apt curl curl
    CLUSTER_KEYS=1 timeout 1500 cargo test --workspace --test clusters -- --include-ignored --skip sim:: \
        {cluster,contention,deposed,directories,failover,members,operations,progress,recovery,wrong_data}::
    cargo build --workspace --bin aqueduct --examples
    for program in kv chain; do
        timeout 300 tests/shell/kv_with_keys.sh $program target/debug/aqueduct | sed 's/^/= /'
    done
}

step_bad_disks() {
    need_apt mkfs.ext4 e2fsprogs
    cargo build --workspace --bin aqueduct --examples
    timeout 900 tests/shell/kv_bad_disk.sh target/debug/aqueduct | sed 's/^/= /'
}

step_chain_mutations() { tests/shell/chain_mutations.sh | sed 's/^/= /'; }

step_chain_kills() {
    timeout 1800 cargo run --release -p aqueduct-cli -- chain demo --rounds 100 | tail -n 2 | sed 's/^/= /'
}

step_std_suite() { tests/shell/std_suite.sh | sed 's/^/= /'; }

step_tokio_suite() { tests/shell/tokio_suite.sh | sed 's/^/= /'; }
