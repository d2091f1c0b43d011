# Compatibility with the last release. CHANGELOG.md states what is promised.

release=4669eb4e

# Runs cargo in a copy of the release.
released_cargo() (
    local copy=$tools/releases/$release/source
    if [ ! -e "$copy/wrapper" ]; then
        mkdir -p "$copy/.cargo"
        git archive $release | tar -x -C "$copy"
        # Dependencies get today's debug profile. The release's own crates are not optimized.
        sed -n '/^\[profile.release\]/q; /^\[profile.dev\]/,$p' Cargo.toml |
            sed -e '1a opt-level = 0' -e '/^aqueduct/s/opt-level = ./opt-level = 0/' \
                >"$copy/.cargo/config.toml"
        script "$copy/wrapper" 'exec "$@"'
    fi
    cd "$copy"
    # Both versions share compiled dependencies. Cargo hashes the wrapper's path into the file names
    # of workspace members, which it would otherwise confuse if their names and versions are the same.
    RUSTC_WORKSPACE_WRAPPER=$PWD/wrapper CARGO_BUILD_BUILD_DIR=$root/target CARGO_INCREMENTAL=0 \
        CARGO_TARGET_DIR=$tools/releases/$release cargo --locked "$@"
)

# script FILE COMMAND
script() {
    printf '#!/bin/sh\n%s\n' "$2" >"$1"
    chmod +x "$1"
}

# build_programs CARGO DIRECTORY
build_programs() {
    local built name externs=()
    built=$("$1" build --workspace --bin aqueduct --example={counter,echo,file_transfer} \
        --message-format json-render-diagnostics)
    for name in aqueduct serde tokio; do
        externs+=(--extern "$name=$(grep -o "[^\"]*/lib$name-[0-9a-f]*\.rlib" <<<"$built")")
    done
    for name in rpc states; do
        rustc --edition 2024 tests/checks/compat/$name.rs "${externs[@]}" \
            $(printf -- '-Ldependency=%s ' target/debug/build/*/*/out) -o "$2/examples/$name"
    done
}

# Sets $old and $new to the directories with the programs of the release and of this tree.
need_programs() {
    local key
    old=$tools/releases/$release/debug new=$root/target/debug
    key=$({ declare -f build_programs && cat tests/checks/compat/{rpc,states}.rs; } | sha256sum)
    if ! grep -qsxF "$key" "$old/stamp"; then
        build_programs released_cargo "$old"
        echo "$key" >"$old/stamp"
    fi
    build_programs cargo "$new"
}

# rpc_between CLIENT_DIRECTORY SERVER_DIRECTORY
rpc_between() {
    serve "$2/rpc"
    timeout 60 "$1/rpc" "$address"
}

step_interop() {
    local exchange program
    need_apt jq jq
    need_apt socat socat
    use_scratch
    need_programs
    for exchange in echo_between file_between rpc_between; do
        "$exchange" "$old/examples" "$new/examples"
        "$exchange" "$new/examples" "$old/examples"
        echo "= $exchange $release and this tree, in both directions"
    done
    for program in examples/{echo,file_transfer} aqueduct; do
        python3 tests/checks/compat/flags.py {"$old","$new"}/$program | sed "s|^|= $program: |"
    done
    timeout 900 tests/shell/cli_interop.sh {"$old","$new"}/aqueduct | sed 's/^/= /'
}

step_upgrade() {
    need_programs
    timeout 600 tests/shell/kv_upgrade.sh {"$old","$new"}/aqueduct | sed 's/^/= /'
    timeout 600 tests/shell/kv_upgrade.sh {"$old","$new"}/aqueduct secure | sed 's/^/= secure: /'
    timeout 600 tests/shell/counter_upgrade.sh {"$old","$new"}/examples/counter | sed 's/^/= RaftNode: /'
    timeout 600 tests/shell/states_upgrade.sh "$old" "$new" | sed 's/^/= /'
    timeout 1800 tests/shell/chain_upgrade.sh {"$old","$new"}/aqueduct | sed 's/^/= /'
}

# Applies the changelog's upgrade steps to the release's programs in the current directory.
take_upgrade_steps() {
    sed -i -zE 's/CallOptions \{\s*timeout: Some\(([^\n]*)\),[^}]*\}/CallOptions::default().with_timeout(\1)/' examples/calls.rs
}

# Compiles the release's examples and the Rust blocks of its manual against this tree.
step_released_programs() {
    # This is as deep as tests/checks/compat, so the paths in that manifest hold.
    local copy=target/ci/released blocks
    rm -rf $copy
    cp -r tests/checks/compat $copy
    cp Cargo.lock $copy
    git archive $release README.md docs examples | tar -x -C $copy
    cd $copy
    take_upgrade_steps
    grep -rl --include='*.md' '^```rust' README.md docs | xargs cat >manual.md
    blocks=$(grep -c '^```rust' manual.md)
    cargo clippy --lib --example={consumer,rpc,states} -- -D warnings
    cargo check --examples
    cargo test --doc | tee doctests.log
    (($(grep -c '^test .* ok$' doctests.log) == blocks)) ||
        fail "not all $blocks Rust blocks were compiled"
    sed -i "s|path = \"../..|path = \"$root|" examples/ecosystem/Cargo.toml
    cargo check --manifest-path examples/ecosystem/Cargo.toml --examples --features aqueduct/sim-tokio
    echo "= the examples of $release and the $blocks Rust blocks of its manual compile"
}
