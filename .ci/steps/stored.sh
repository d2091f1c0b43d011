# Stored data in a default build of the library. `cargo test --workspace` checks only a build
# with `single-term-leader`, which the command enables.
step_stored() {
    timeout 1500 cargo test -p aqueduct-clusters --no-default-features --test clusters stored
}
