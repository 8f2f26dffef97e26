//! The command line of `dotted-laws`, which tests a CRDT in any language. It is not part of the API.

mod child;
mod converges;
mod program;

use std::ffi::OsString;
use std::io::{IsTerminal as _, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Parser};

use crate::cli::converges::Converges;
use crate::cli::program::Program;
use crate::failure::{ASSUMPTIONS_HINT, Failure, Saved};
use crate::search::{Error, Search};
use crate::settings::{Bound, Settings};
use crate::spec::{self, Spec};

/// The largest file of a saved failure.
const SAVED_BYTES: u64 = 4 * 1024 * 1024;

/// Property tests for a CRDT in any language. The program speaks JSON lines on its standard streams.
///
/// Exit status: 0 if it passes, 1 if it breaks a law, 2 if it crashes, hangs, prints garbage or cannot be tested.
#[derive(Parser)]
#[command(
    name = "dotted-laws",
    version,
    after_help = "Example:\n  dotted-laws check --spec add-wins-set -- python3 my_set.py"
)]
enum Task {
    /// Run random schedules, and shrink and draw the first that fails.
    Check {
        /// The specification to hold the type to.
        #[arg(long, value_name = "NAME", value_parser = NAMES, required_unless_present = "commands", conflicts_with = "commands")]
        spec: Option<String>,
        /// In place of --spec: a JSON array of the type's own commands, after which replicas need only converge.
        #[arg(long, value_name = "JSON", value_parser = commands)]
        commands: Option<Converges>,
        #[command(flatten)]
        runs: Runs,
        /// Save a failure in this file, for `replay`.
        #[arg(long, value_name = "FILE")]
        save: Option<PathBuf>,
        #[command(flatten)]
        common: Common,
    },
    /// Run a saved failure again, as a regression test.
    Replay {
        /// The file that `check --save` wrote.
        file: PathBuf,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(Args)]
struct Runs {
    /// The number of schedules.
    #[arg(long = "runs", value_name = "RUNS", default_value_t = Settings::STRONGEST.runs, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// The seed of the first schedule.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// The most replicas in a schedule, in place of 8 or the program's own limit.
    #[arg(long, value_parser = clap::value_parser!(u8).range(3..=16))]
    replicas: Option<u8>,
    /// Use wide values even if the program assumes the usual ones, as one for release 0.6.0 does.
    #[arg(long)]
    wide_values: bool,
}

#[derive(Args)]
struct Common {
    /// Write a failure as an HTML page that steps through it.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Fail if a replica's `size` exceeds this, plus --max-size-per-element for each element of its value.
    #[arg(long, value_name = "SIZE")]
    max_size: Option<u64>,
    /// The further size that is allowed for each element.
    #[arg(long, value_name = "SIZE", default_value_t = 0, requires = "max_size")]
    max_size_per_element: u64,
    /// The time that the program has for each answer.
    #[arg(long, value_name = "MS", default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(1..=86_400_000))]
    timeout_ms: u64,
    /// The program and its arguments.
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    program: Vec<OsString>,
}

fn commands(text: &str) -> Result<Converges, String> {
    let all: Vec<_> = serde_json::from_str(text).map_err(|why| format!("expected a JSON array: {why}"))?;
    if all.is_empty() { Err("expected at least one command".to_owned()) } else { Ok(Converges(all)) }
}

/// Lists the named specifications, and runs a job with the one of a name.
macro_rules! specs {
    ($($spec:ident)*) => {
        const NAMES: [&str; [$(spec::$spec::NAME),*].len()] = [$(spec::$spec::NAME),*];

        fn run_named(name: &str, commands: Option<Converges>, job: Job<'_>) -> Result<(), Error> {
            match name {
                $(spec::$spec::NAME => job.run(&spec::$spec),)*
                Converges::NAME => job.run(&commands.unwrap_or(Converges(Vec::new()))),
                _ => Err(Error::Unusable(format!("there is no specification {name:?}"))),
            }
        }
    };
}

specs!(Counter GrowOnlyCounter LwwRegister MultiValueRegister GrowOnlySet AddWinsSet RemoveWinsSet LwwMap AddWinsMap MultiValueMap MapOfSets List ListWithoutInterleaving Document Tree);

struct Job<'j> {
    common: &'j Common,
    work: Work<'j>,
}

enum Work<'j> {
    Search(&'j Runs),
    Replay(&'j str),
}

impl Job<'_> {
    fn run<S: Spec>(self, spec: &S) -> Result<(), Error> {
        let Common { max_size, max_size_per_element: per_element, timeout_ms, program, .. } = self.common;
        let mut program = Program::start(program.clone(), Duration::from_millis(*timeout_ms))?;
        let mut settings = program.settings;
        settings.bound = max_size.map(|base| Bound { base, per_element: *per_element });
        let runs = match self.work {
            Work::Search(runs) => runs,
            Work::Replay(saved) => {
                Search { spec, subject: &mut program, settings }.replay(saved)?;
                say("passed: the saved failure is gone");
                return Ok(());
            }
        };
        settings.runs = runs.count;
        settings.seed = runs.seed;
        settings.replicas = runs.replicas.map_or(settings.replicas, usize::from);
        settings.has_wide_values |= runs.wide_values;

        // A terminal gets one line that is rewritten, and a log a new one now and then.
        let (is_terminal, runs, mut shown) = (std::io::stderr().is_terminal(), settings.runs, Instant::now());
        let (pause, end) =
            if is_terminal { (Duration::from_millis(200), '\r') } else { (Duration::from_secs(5), '\n') };
        let outcome = Search { spec, subject: &mut program, settings }.check(&mut |passed| {
            if shown.elapsed() > pause {
                shown = Instant::now();
                eprint!("{passed} of {runs} schedules{end}");
            }
        });
        if is_terminal {
            eprint!("\x1b[K");
        }
        say(outcome?.describe::<S>(&program, settings, |capability| capability.operations));
        Ok(())
    }
}

fn say(line: impl std::fmt::Display) {
    // Standard output may be closed, and the exit status still counts.
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Reads a saved failure in UTF-8, or in UTF-16 as some editors and shells save it.
fn read(path: &Path) -> Result<String, Error> {
    let (mut bytes, refused) =
        (Vec::new(), |why: &dyn std::fmt::Display| Error::Unusable(format!("{}: {why}", path.display())));
    std::fs::File::open(path)
        .and_then(|file| file.take(SAVED_BYTES + 1).read_to_end(&mut bytes))
        .map_err(|why| refused(&why))?;
    let wide = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16(&bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>()).ok()
    };
    let text = match bytes[..] {
        _ if bytes.len() as u64 > SAVED_BYTES => return Err(refused(&"a saved failure is limited to 4 MiB")),
        [0xff, 0xfe, ..] => wide(u16::from_le_bytes),
        [0xfe, 0xff, ..] => wide(u16::from_be_bytes),
        _ => String::from_utf8(bytes).ok(),
    };
    text.ok_or_else(|| refused(&"not a saved failure: it is not UTF-8"))
}

/// Prints a failure, and writes the files that were asked for. Returns the exit status.
fn report(failure: &Failure, save: Option<&Path>, html: Option<&Path>) -> u8 {
    say(failure);
    if let Some(seed) = failure.seed {
        let hint = save.or(html).map_or(" --save FILE keeps it for `replay`, and --html FILE draws it.", |_| "");
        say(format_args!("\nFound with --seed {seed}.{hint}\n{ASSUMPTIONS_HINT}"));
    }
    let mut status = 1 + u8::from(failure.is_of_program);
    for (path, contents) in [(save, format!("{}\n", failure.saved)), (html, failure.diagram.to_html())] {
        match path.map(|path| (path.display(), std::fs::write(path, contents))) {
            Some((path, Ok(()))) => say(format_args!("Wrote {path}.")),
            Some((path, Err(why))) => (status, ()) = (2, eprintln!("dotted-laws: cannot write {path}: {why}")),
            None => {}
        }
    }
    status
}

/// Runs the task that the arguments name.
pub fn main() -> ExitCode {
    let task = Task::parse();
    let (outcome, common, save) = match &task {
        Task::Check { spec, commands, runs, save, common } => {
            let name = spec.as_deref().unwrap_or(Converges::NAME);
            (run_named(name, commands.clone(), Job { common, work: Work::Search(runs) }), common, save.as_deref())
        }
        Task::Replay { file, common } => {
            let outcome = read(file).and_then(|text| {
                let saved = Saved::read(&text).map_err(|why| Error::Unusable(format!("{}: {why}", file.display())))?;
                run_named(&saved.spec, None, Job { common, work: Work::Replay(&text) })
            });
            (outcome, common, None)
        }
    };
    ExitCode::from(match outcome {
        Ok(()) => 0,
        Err(Error::Failed(failure)) => report(&failure, save, common.html.as_deref()),
        Err(why) => {
            eprintln!("dotted-laws: {why}");
            2
        }
    })
}
