# Runs the examples and benchmarks as a user would.

step_readme_commands() {
    cargo build --release -p aqueduct --example file_transfer
    timeout 120 cargo run --release -p aqueduct --example file_transfer | verified
    timeout 180 cargo run --release -p aqueduct --example file_transfer -- --size 8MiB \
        --loss 0.05 --delay 20ms --reorder 0.1 --duplicate 0.02 --corrupt 0.01 --seed 7 | verified
}

verified() { grep '^verified: sha256' | sed 's/^/= /'; }

# Runs the examples that no test runs.
step_examples() {
    local bin=target/debug/examples source name
    use_scratch
    cargo build --workspace --examples
    for source in examples/*.rs examples/*/main.rs; do
        name=$(basename "${source%/main.rs}" .rs)
        case $name in
        # tests/programs/examples and tests/rpc run these.
        echo | echo_server | echo_client | file_transfer | delivery_receipt | reconnect) continue ;;
        sensor_feed | secure_tokio | heartbeats) continue ;;
        keygen) continue ;; # step_secure_examples runs it.
        sim_trace) timeout 120 "$bin/sim_trace" slow-start -o "$scratch/start.sqlog" ;;
        plot)
            timeout 120 "$bin/sim_trace" black-hole -o "$scratch/trace.sqlog"
            timeout 120 "$bin/plot" "$scratch/trace.sqlog" -o "$scratch/trace.svg"
            grep -q '</svg>' "$scratch/trace.svg"
            ;;
        *) timeout 120 "$bin/$name" ;;
        esac
        echo "= $name ran"
    done
}

step_stores() {
    local aqueduct=target/debug/aqueduct
    need_apt curl curl
    # With the examples, cargo selects the features of the tests, and can reuse their build.
    cargo build --workspace --bin aqueduct --examples
    timeout 300 tests/shell/kv_cli.sh $aqueduct | sed 's/^/= /'
    timeout 300 tests/shell/chain_cli.sh $aqueduct | sed 's/^/= /'
}

step_demos() {
    cargo build --workspace --bin aqueduct --examples
    timeout 120 target/debug/aqueduct kv demo --rounds 3 --json |
        python3 -m json.tool --json-lines | grep '"lost": 0'
    timeout 120 target/debug/aqueduct chain demo --rounds 3
}

# Installs the command as a user would, and runs real programs through it.
step_cli_programs() {
    local need
    export DEBIAN_FRONTEND=noninteractive
    for need in curl:curl dumpcap:tshark iperf3:iperf3 jq:jq nft:nftables nginx:nginx-light \
        promtool:prometheus redis-server:redis-server rsync:rsync ss:iproute2 sshd:openssh-server \
        systemd-analyze:systemd; do
        need_apt "${need%:*}" "${need#*:}"
    done
    use_scratch
    cargo install --locked --path src/cli --root "$scratch"
    cargo install --locked --path benches/linkem --root "$scratch"
    tests/shell/cli_unit.sh "$scratch/bin/aqueduct" | sed 's/^/= /'
    timeout 900 tests/shell/cli_programs.sh "$scratch"/bin/{aqueduct,linkem} | sed 's/^/= /'
    need_apt socat socat
    [ -e /usr/lib/nginx/modules/ngx_stream_module.so ] || apt-get install -y libnginx-mod-stream
    timeout 300 tests/shell/cli_balancer.sh "$scratch"/bin/{aqueduct,linkem} | sed 's/^/= /'
    timeout 900 tests/shell/cli_ssh.sh "$scratch"/bin/{aqueduct,linkem} | sed 's/^/= /'
    timeout 120 "$scratch/bin/aqueduct" kv demo --rounds 1
    timeout 120 "$scratch/bin/aqueduct" chain demo --rounds 1
}

# Builds the tarball and the Debian package, and logs in through that package.
step_cli_package() {
    need_apt mmdebstrap mmdebstrap
    need_apt musl-gcc musl-tools
    rustup target add x86_64-unknown-linux-musl
    use_scratch
    packaging/build.sh "$scratch"
    timeout 900 tests/shell/cli_package.sh "$scratch" | sed 's/^/= /'
}

# Compares `aqueduct ssh` with Debian's OpenSSH and a current one, and pairs it with the last release.
step_ssh_table() {
    local need old new simple='^(streams|rsync|password|proxy line|remote account noisy)$'
    export DEBIAN_FRONTEND=noninteractive
    for need in fish:fish nft:nftables openssl:openssl ps:procps rsync:rsync ss:iproute2 sshd:openssh-server tcsh:tcsh zsh:zsh; do
        need_apt "${need%:*}" "${need#*:}"
    done
    table() { timeout 1800 python3 -B tests/shell/cli_ssh_table "$@" | sed 's/^/= /'; }
    need_programs
    old+=/aqueduct new+=/aqueduct
    table "$old" $new "$simple"
    table $new "$old" "$simple"
    table $new $new
    need_conda openssh 'openssh>=10'
    table $new $new
}

step_secure_examples() {
    need_apt openssl openssl
    cargo build --workspace --bin aqueduct --examples
    timeout 300 tests/shell/secure_cli.sh target/debug/{examples,aqueduct} | sed 's/^/= /'
}

# Starts a server in the background, and sets $address to the address that it prints.
serve() {
    local log
    log=$(mktemp -p "$scratch")
    timeout 120 "$@" >"$log" 2>&1 &
    for _ in {1..100}; do
        address=$(grep -m1 -oE '127\.0\.0\.1:[1-9][0-9]*' "$log") && return
        sleep 0.1
    done
    fail "$1 printed no address within 10 s: $(<"$log")"
}

# echo_between CLIENT_DIRECTORY SERVER_DIRECTORY
echo_between() {
    serve "$2/echo" server 127.0.0.1:0
    timeout 60 "$1/echo" client "$address" --count 50 --size 64
    timeout 60 "$1/echo" client "$address" --count 5 --size 65536
}

# file_between SENDER_DIRECTORY RECEIVER_DIRECTORY
file_between() {
    local into
    into=$(mktemp -d -p "$scratch")
    head -c 30000000 /dev/urandom >"$scratch/file"
    serve "$2/file_transfer" receive 127.0.0.1:0 --into "$into"
    timeout 60 "$1/file_transfer" send "$scratch/file" "$address"
    cmp "$scratch/file" "$into/file"
}

step_ecosystem() {
    need_apt curl curl
    cd examples/ecosystem
    cargo test --locked --all-targets --no-run
    for example in certificates http grpc rpc tls tls_blocking websocket; do
        timeout 120 cargo run --locked --example "$example" | sed 's/^/= /'
    done
    timeout 300 cargo test --locked --test certificates --test impaired --test rollout
}

step_benchmarks() {
    need_apt ip iproute2
    use_scratch
    export CRITERION_HOME=$scratch
    timeout 1200 cargo bench --bench throughput --bench rtt -- --quick --save-baseline ci
    find "$scratch" -path '*/ci/estimates.json' -printf '= saved %P\n' | grep .
    timeout 600 cargo test --locked --release --manifest-path benches/linkem/Cargo.toml
    timeout 600 cargo test --locked --manifest-path benches/compare/Cargo.toml
}

step_instructions() {
    need_apt valgrind valgrind
    timeout 1200 cargo bench --bench instructions -- --check | sed 's/^/= /'
}
