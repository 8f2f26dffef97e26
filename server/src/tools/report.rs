//! `dotted report`: says what each netsplit did.

use clap::Args;

use crate::base::error::Error;
use crate::tools::client::{ServerOptions, items, text};
use crate::tools::table::print;

/// The flags of `dotted report`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReportOptions {
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerOptions,
}

/// Prints the report of the cluster, for the keys that the user may read.
///
/// # Errors
/// [`Error::Unreachable`] and [`Error::Answer`].
pub(crate) fn report(options: &ReportOptions) -> Result<(), Error> {
    let mut client = options.server.connect()?;
    let lines = match options.json {
        true => vec![client.call_line("DOT.REPORT JSON")?],
        false => items(&client.call_line("DOT.REPORT")?).to_vec(),
    };
    lines.iter().for_each(|line| print(format_args!("{}\n", text(line))));
    Ok(())
}
