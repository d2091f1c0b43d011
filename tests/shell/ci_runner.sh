#!/usr/bin/env bash
# Checks which steps the scripts of .ci run, in a small repository whose steps only log their names.
set -euo pipefail
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
mkdir -p "$scratch"/{.ci/steps,docs,target/bin}
cp "$(dirname "$0")"/../../.ci/{full,run,search,lib.sh,resume.sh} "$scratch/.ci"
cd "$scratch"
git init -q
echo /target >.gitignore
touch code.rs docs/{GUIDE,SEMANTICS}.md
for step in demos sweeps documentation advisories fuzz seeds soak; do
    echo "step_$step() { echo $step >>target/ran; eval \"\${$step-}\"; true; }"
done >.ci/steps/logged.sh
git add .

# expect STATUS 'STEPS THAT RUN' [COMMAND...]
expect() {
    local status=0 command=("${@:3}") ran
    [ $# -gt 2 ] || command=(.ci/full demos sweeps documentation)
    : >target/ran
    "${command[@]}" >target/output 2>&1 || status=$?
    ran=$(xargs <target/ran)
    if [ "$status $ran" != "$1 $2" ]; then
        cat target/output
        echo "error in line ${BASH_LINENO[0]}: '$ran' ran, with status $status" >&2
        exit 1
    fi
}

all='demos sweeps documentation'
demos=false expect 1 "$all"
grep -q '^demos .* s  FAILED' target/output
expect 0 demos
grep -q '^sweeps .* s  skipped' target/output
expect 0 ''
grep -q 'of which 0 s in this run' target/output
demos='sleep 1' expect 0 demos .ci/full demos --again
grep -qE '^total +([1-9][0-9]*) s  of which \1 s' target/output
expect 0 demos .ci/run demos
demos=false expect 1 demos .ci/run demos sweeps
demos=false expect 1 demos .ci/full --again demos
expect 0 demos
expect 0 'advisories advisories' .ci/full advisories advisories
expect 1 '' .ci/full demos misspelled

echo text >docs/GUIDE.md
expect 0 documentation
echo text >docs/SEMANTICS.md
expect 0 'sweeps documentation'
script=target/bin/rustc
for change in 'echo code >code.rs' 'touch "new file"' 'chmod +x code.rs' 'rm code.rs' \
    'export FUZZ_TARGETS=changed' "echo 'echo other' >$script; chmod +x $script; PATH=\$PWD/target/bin:\$PATH"; do
    eval "$change"
    expect 0 "$all"
done

demos='touch edited' expect 0 demos .ci/full --again demos
rm edited
expect 0 demos

fuzz=false expect 1 'fuzz seeds soak' .ci/search 1h
soak='test $SEARCH_SECONDS = 600' expect 0 'seeds soak' .ci/search 20m seeds soak
expect 1 '' .ci/search 20
expect 1 '' .ci/search 0s
expect 1 '' .ci/search 1h demos
