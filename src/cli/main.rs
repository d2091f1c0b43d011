//! The `aqueduct` command.

fn main() -> std::process::ExitCode {
    aqueduct_cli::main()
}
