//! `dotted scrub`: makes members read all their data in the background and repair any damage.

use std::time::{Duration, Instant};

use clap::Args;

use crate::base::error::Error;
use crate::tools::client::{Client, ServerOptions, named, number_in};
use crate::tools::cluster::{Member, members};
use crate::tools::progress::bar;
use crate::tools::table::{Table, print};

/// The flags of `dotted scrub`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ScrubOptions {
    /// Scrub only the node given with --node, instead of every member.
    #[arg(long)]
    only_this: bool,
    /// Wait until the scrub finishes, and show progress.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    server: ServerOptions,
}

/// The interval for polling progress.
const POLL_TIME: Duration = Duration::from_secs(1);

/// Starts a scrub on the members.
///
/// # Errors
/// [`Error::Unreachable`] and [`Error::Answer`] for the node given with `--node`; [`Error::NotWell`] if a member could
/// not start its scrub, or found damage that only a restart repairs.
pub(crate) fn scrub(options: &ScrubOptions) -> Result<(), Error> {
    let mut client = options.server.connect()?;
    let all = members(&mut client, &options.server)?;
    let mut table = Table::new(["NODE", "SCRUB"]);
    let mut failed = Vec::new();
    let mut started = Vec::new();
    for member in all.iter().filter(|member| member.is_entry_node || !options.only_this) {
        let outcome = match start_scrub(member) {
            Ok(client) => {
                started.push((member.name.clone(), client));
                "started".to_owned()
            }
            Err(why) => {
                failed.push(member.name.clone());
                why.to_string()
            }
        };
        table.row([member.name.clone(), outcome]);
    }
    print(format_args!(
        "{table}The scrub runs in the background at about 4 MiB/s per worker. Each node logs what it finds.\n"
    ));
    if options.wait {
        wait(&mut started)?;
    }
    if !failed.is_empty() {
        return Err(Error::NotWell(format!("could not start a scrub on {}", failed.join(", "))));
    }
    Ok(())
}

fn start_scrub(member: &Member) -> Result<Client, Error> {
    let Some(address) = &member.address else {
        return Err(Error::NotWell("its address is unknown: scrub it with --node HOST:PORT --only-this".to_owned()));
    };
    let mut client = Client::connect(address)?;
    client.call_line("DOT.SCRUB")?;
    Ok(client)
}

/// Waits until these members have finished their scrubs.
fn wait(members: &mut [(String, Client)]) -> Result<(), Error> {
    let began = Instant::now();
    let bar = bar(0, "{pos}/{len} keys, {elapsed}: {msg}");
    loop {
        std::thread::sleep(POLL_TIME);
        let mut read = 0;
        let mut all = 0;
        let mut reading = Vec::new();
        let mut damaged = Vec::new();
        for (name, client) in members.iter_mut() {
            let status = client.call_line("DOT.STATUS")?;
            let count = |part: &str, what: &str| named(&status, part).map_or(0, |part| number_in(part, what));
            read += count("scrub", "keys-read").unsigned_abs();
            all += count("scrub", "keys").unsigned_abs();
            if count("scrub", "under-way") > 0 {
                reading.push(name.as_str());
            }
            if count("disk", "has-met-damage") > 0 {
                damaged.push(name.as_str());
            }
        }
        bar.set_length(all);
        bar.set_position(read);
        bar.set_message(reading.join(", "));
        if reading.is_empty() {
            bar.finish_and_clear();
            print(format_args!("scrub finished after {:.1} s\n", began.elapsed().as_secs_f64()));
            return match damaged.join(", ") {
                none if none.is_empty() => Ok(()),
                damaged => Err(Error::NotWell(format!(
                    "damaged records were found on {damaged}: restart these nodes one at a time to repair them"
                ))),
            };
        }
    }
}
