# The fuzz targets. fuzz/README.md describes their inputs.

# Builds all targets, and sets $targets to those that $FUZZ_TARGETS selects.
build_fuzzers() {
    local all target
    need_crate cargo-fuzz 0.13.2
    all=$(cargo fuzz list | grep .)
    targets=(${FUZZ_TARGETS:-$all})
    for target in "${targets[@]}"; do
        grep -qxF "$target" <<<"$all" || fail "no fuzz target named $target"
    done
    # The variable allows the sanitizer's flags on a stable compiler.
    RUSTC_BOOTSTRAP=1 cargo fuzz build --features full
}

# fuzzer TARGET TIMEOUT ARGUMENT...: runs a target with libFuzzer's arguments, and prints its log.
fuzzer() {
    local log=target/ci/fuzz-$1.log
    mkdir -p "fuzz/artifacts/$1"
    # As in `cargo fuzz run`, because this check misreports Rust's constants.
    if ! ASAN_OPTIONS=detect_odr_violation=0 timeout "$2" "target/$(rustc --print host-tuple)/release/$1" \
        -artifact_prefix="fuzz/artifacts/$1/" -timeout=60 -rss_limit_mb=2048 "${@:3}" >"$log" 2>&1; then
        tail -n 40 "$log" >&2
        sed -n "s/.*Test unit written to /replay: RUSTC_BOOTSTRAP=1 cargo fuzz run --features full $1 /p" "$log" >&2
        fail "the fuzz target $1 failed; see $log"
    fi
    cat "$log"
}

# unpack_inputs TARGET: puts the committed inputs of a target into $scratch/TARGET.
unpack_inputs() {
    mkdir "$scratch/$1"
    [ ! -e "fuzz/minimized/$1.tar.xz" ] || tar -xof "fuzz/minimized/$1.tar.xz" -C "$scratch/$1"
    [ ! -d "fuzz/seeds/$1" ] || cp "fuzz/seeds/$1"/* "$scratch/$1"
}

# Runs each committed input, and generates none.
step_fuzzing() {
    local target
    use_scratch
    build_fuzzers
    for target in "${targets[@]}"; do
        [ -e "fuzz/minimized/$target.tar.xz" ] || fail "$target has no corpus; see fuzz/README.md"
        unpack_inputs "$target"
        fuzzer "$target" 600 -runs=0 "$scratch/$target" | grep -a '^Done ' | sed "s/^Done /= $target: /"
    done
}

# fuzz_one SECONDS TARGET
fuzz_one() {
    use_scratch
    unpack_inputs "$2"
    mkdir -p "fuzz/corpus/$2"
    # With libFuzzer's length control, the inputs of a slow target stay at a few dozen bytes.
    fuzzer "$2" $(($1 + 600)) -len_control=0 -max_total_time="$1" "fuzz/corpus/$2" "$scratch/$2" |
        grep -a '^Done ' | sed "s/^Done /= $2: /"
}

# Rewrites each committed corpus with few inputs that have the coverage of all known ones.
step_minimize_corpora() {
    local target kept file count
    use_scratch
    build_fuzzers
    for target in "${targets[@]}"; do
        kept=$scratch/$target.kept count=0
        unpack_inputs "$target"
        mkdir -p "$kept" "fuzz/corpus/$target" fuzz/minimized
        # A merge would silently leave out an input that fails.
        fuzzer "$target" 1800 -runs=0 "$scratch/$target"
        fuzzer "$target" 1800 -set_cover_merge=1 "$kept" {"$scratch",fuzz/corpus}/"$target"
        # libFuzzer's names are hashes, which do not compress.
        for file in "$kept"/*; do mv "$file" "$kept/$((++count))"; done
        tar -cJf "fuzz/minimized/$target.tar.xz" --sort=name --mtime=@0 --owner=0 --group=0 -C "$kept" .
        echo "= $target: $count inputs in $(wc -c <"fuzz/minimized/$target.tar.xz") bytes"
    done
}
