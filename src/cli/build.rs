//! Runs at least six tests at once, because most tests with sockets wait for timers.
//!
//! Cargo also passes the variable to the test programs. A value in `.cargo/config.toml` could not
//! depend on the number of cores. The packages in `tests/` share this script. It is here because a
//! published package must contain its own.

const THREADS_MIN: usize = 6;

fn main() {
    println!("cargo::rerun-if-env-changed=RUST_TEST_THREADS");
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if cores < THREADS_MIN && std::env::var_os("RUST_TEST_THREADS").is_none() {
        println!("cargo::rustc-env=RUST_TEST_THREADS={THREADS_MIN}");
    }
}
