# The parts of .ci/search. Each runs for about $SEARCH_SECONDS after its build.

# Runs one target per core, the longest first.
step_fuzz() {
    local entry target total=0 cores seconds
    local -A weight
    build_fuzzers
    for entry in ${FUZZ_WEIGHTS-}; do
        [[ $entry =~ ^([a-z_]+)=([1-9][0-9]*)$ && " ${targets[*]} " == *" ${BASH_REMATCH[1]} "* ]] ||
            fail "FUZZ_WEIGHTS has $entry; expected TARGET=NUMBER with one of: ${targets[*]}"
        weight[${entry%=*}]=${entry#*=}
    done
    for target in "${targets[@]}"; do total=$((total + ${weight[$target]:=1})); done
    cores=$(nproc)
    for target in "${targets[@]}"; do
        # Rounded up, because 0 means no limit to libFuzzer.
        seconds=$(((SEARCH_SECONDS * cores * ${weight[$target]} + total - 1) / total))
        echo "$((seconds < SEARCH_SECONDS ? seconds : SEARCH_SECONDS)) $target"
    done | sort -rn | xargs -n 2 -P "$cores" bash -c 'source .ci/lib.sh; fuzz_one "$@"' fuzz
}

# Runs the suites that draw from seeds in turn, each time with a new set, until one fails.
step_seeds() {
    local suites=('--test transport '{sim,secure}:: '--test rpc simulated::' '--test clusters sim'
        '--tests tests::' '--test clusters accidents::')
    local suite start spent=0 round=0 number command
    while ((spent < SEARCH_SECONDS)); do
        suite=${suites[round++ % ${#suites[@]}]} number=$SRANDOM
        command="${AQUEDUCT_FULL:+AQUEDUCT_FULL=$AQUEDUCT_FULL }AQUEDUCT_SEED_SET=$number"
        command+=" PROPTEST_RNG_SEED=$number cargo test --workspace $suite${AQUEDUCT_FULL:+ -- --include-ignored}"
        [[ $suite != *accidents* ]] ||
            command="CLUSTER_SEEDS=$((8 * $(nproc))) CLUSTER_SEEDS_AT_ONCE=$((2 * $(nproc))) $command"
        cargo test --workspace --no-run $suite
        start=$SECONDS
        timeout 7200 env $command 2>&1 | sed 's/^SLOW /= &/' || fail "replay: $command"
        spent=$((spent + SECONDS - start))
        echo "= $command"
    done
}

step_soak() {
    local minutes=$(((SEARCH_SECONDS + 59) / 60))
    cargo bench --bench soak --no-run
    timeout $((minutes * 60 + 600)) cargo bench --bench soak -- $minutes | sed 's/^/= /' ||
        fail "repeat: cargo bench --bench soak -- $minutes"
}
