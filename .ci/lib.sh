# The step runner behind .ci/run and .ci/full. A step is a function in .ci/steps/.
# A step that cannot run fails.
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "${BASH_SOURCE[0]}")/.."
root=$PWD
tools=${XDG_CACHE_HOME:-$HOME/.cache}/aqueduct-ci
export PATH=$PATH:$tools/bin
export AQUEDUCT_REQUIRE_ALL=1 CARGO_TERM_COLOR=never CARGO_TARGET_DIR=$root/${AQUEDUCT_CI_TARGET:-target}
if [ -n "${CI:-}" ]; then
    # A one-time build gains nothing from it.
    export CARGO_INCREMENTAL=0
fi
for file in .ci/steps/*.sh; do
    source "$file"
done

fail() {
    echo "error: $*" >&2
    exit 1
}

# Replaces $steps with the named steps, if there are any.
select_steps() {
    local step
    for step; do
        declare -F "step_$step" >/dev/null || fail "no step named $step; choose from: ${steps[*]}"
    done
    [ $# -eq 0 ] || steps=("$@")
}

# Runs a step. Prints its lines that start with "= ", or the end of its log if it fails.
run_step() {
    local start=$SECONDS log=target/ci/$1.log
    mkdir -p target/ci
    echo "--- $1"
    # A new shell, because bash ignores `set -e` in a function whose status is tested.
    if ! bash -c "source .ci/lib.sh; step_$1" >"$log" 2>&1 </dev/null; then
        tail -n 100 "$log"
        echo "error: $1 failed after $((SECONDS - start)) s; see $log" >&2
        return 1
    fi
    sed -n -e 's/^= /    /p' -e '/^test result/p' "$log"
    echo "--- $1: ok, $((SECONDS - start)) s"
}

# Runs the named steps, or all of $steps, until one fails.
run_steps() {
    local step
    select_steps "$@"
    for step in "${steps[@]}"; do
        run_step "$step"
    done
}

# Creates the directory $scratch. When the step ends, it is removed and background jobs are stopped.
use_scratch() {
    scratch=$(mktemp -d)
    trap 'jobs -pr | xargs -r kill || true; rm -rf "$scratch"' EXIT
}

# need_apt COMMAND PACKAGE
need_apt() {
    command -v "$1" || { apt-get update && apt-get install -y "$2"; }
}

# need_crate NAME VERSION
need_crate() {
    command -v "$1" || CARGO_PROFILE_DEV_DEBUG=false CARGO_TARGET_DIR=$tools/build \
        cargo install "$1" --version "$2" --debug --locked --root "$tools" \
        --config 'profile.dev.package."*".opt-level=0'
}

# need_conda NAME SPEC...: installs conda-forge packages and puts them first on the PATH.
need_conda() {
    local prefix=$tools/$1
    shift
    if [ ! -e "$prefix/installed" ]; then
        command -v micromamba || fail "micromamba is needed to install $*"
        rm -rf "$prefix"
        micromamba create -y -p "$prefix" -c conda-forge "$@"
        touch "$prefix/installed"
    fi
    PATH=$prefix/bin:$PATH
}
