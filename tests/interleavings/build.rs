//! Sets `cfg(model)`, which compiles `src/net` against the simulated system.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(model, fuzzing)");
    println!("cargo::rustc-cfg=model");
}
