//! Prints the simulator's trace for every configuration. Two builds that print the same have behaved alike.

use std::process::ExitCode;

use clap::Parser;
use simulator::traces::{Traced, run_all};

/// Prints one line for each seed and configuration, with a hash of all messages, batches and answers.
#[derive(Parser)]
struct Arguments {
    /// The number of seeds.
    #[arg(long, default_value_t = 12)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
}

fn main() -> ExitCode {
    let Arguments { seeds, from } = Arguments::parse();
    let mut code = ExitCode::SUCCESS;
    for seed in from..from + seeds {
        for Traced { name, trace, violation, .. } in run_all(seed) {
            println!("{seed} {name} {trace:016x}");
            if let Some(violation) = violation {
                eprintln!("seed {seed}, {name}: {violation}");
                code = ExitCode::FAILURE;
            }
        }
    }
    code
}
