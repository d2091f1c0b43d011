//! Plots a trace, like `aqueduct plot`: `cargo run --release --example plot -- TRACE -o out.svg`.

#[path = "../../src/cli/plot/mod.rs"]
mod plot;

fn main() -> std::process::ExitCode {
    plot::run(&clap::Parser::parse())
}
