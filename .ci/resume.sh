# Runs steps past their failures, and skips those that have passed with the same inputs.

# Each step has a file here with the hash of its inputs, its verdict and its time.
records=target/ci/records
declare -A pages=() other_inputs=()

# Prints the files that a step may read, whether or not they are committed.
input_files() {
    local list=(git ls-files -z --cached --others --exclude-standard --)
    if [ -v "pages[$1]" ]; then
        "${list[@]}" ':(exclude,glob)*.md' ':(exclude,glob)docs/**/*.md' ':(exclude)docs/pictures'
        [ -z "${pages[$1]}" ] || "${list[@]}" ${pages[$1]}
    else
        "${list[@]}"
    fi
}

# Prints a hash of a step's files, the compiler, and the variables that change a build or a test.
input_hash() {
    local file files=()
    while IFS= read -r -d '' file; do
        [ ! -f "$file" ] || files+=("$file")
    done < <(input_files "$1" | sort -zu)
    [ ${#files[@]} -gt 0 ] || fail "git lists no files here"
    {
        sha256sum -- "${files[@]}"
        stat -c %a -- "${files[@]}"
        rustc -vV
        env | grep -E '^(AQUEDUCT|CARGO|CLUSTER|FUZZ|KV|PROPTEST|RAFT|RUST)' | sort
        ${other_inputs[$1]-}
    } | sha256sum | cut -d ' ' -f 1
}

# resume_steps [--again] [STEP...]
resume_steps() {
    local again='' names=() step hash after old_hash verdict seconds start
    local total=0 spent=0 summary=() failed=()
    for step; do
        if [ "$step" = --again ]; then again=1; else names+=("$step"); fi
    done
    select_steps "${names[@]}"
    mkdir -p $records
    for step in "${steps[@]}"; do
        hash=$(input_hash "$step") old_hash='' verdict=''
        [ ! -s "$records/$step" ] || read -r old_hash verdict seconds <"$records/$step"
        if [ -z "$again" ] && [ "$old_hash $verdict" = "$hash passed" ]; then
            verdict='skipped: it passed with the same inputs'
        else
            rm -f "$records/$step"
            start=$SECONDS verdict=passed
            run_step "$step" || { verdict=FAILED && failed+=("$step"); }
            seconds=$((SECONDS - start)) spent=$((spent + seconds)) after=$(input_hash "$step")
            # The step has checked neither version of a file that changed while it ran.
            [ "$after" = "$hash" ] || hash=changed
            echo "$hash $verdict $seconds" >"$records/$step"
        fi
        summary+=("$step" "$seconds" "$verdict") total=$((total + seconds))
    done
    echo
    printf '%-18s %6d s  %s\n' "${summary[@]}" total $total "of which $spent s in this run"
    [ ${#failed[@]} -eq 0 ] || fail "these steps failed: ${failed[*]}"
}
