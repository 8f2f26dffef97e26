//! `dotted-laws`: tests a CRDT in any language.

fn main() -> std::process::ExitCode {
    laws::cli::main()
}
