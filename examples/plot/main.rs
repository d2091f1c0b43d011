//! Plots a trace, like `aqueduct plot`: `cargo run --release --example plot -- TRACE -o out.svg`.

use aqueduct_tools::plot;

fn main() -> std::process::ExitCode {
    plot::run(&clap::Parser::parse())
}
