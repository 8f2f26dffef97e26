//! The generated parts of the manual are current. `DOTTED_WRITE_DOCS=1 cargo test -p server --test processes generated_docs`
//! rewrites them.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use clap::builder::StyledStr;
use clap::{Arg, Args as _};
use server::config::ServeOptions;
use server::config::help::with_headings;

use crate::support::{Client, Value, dotted, in_memory, stdout_of};

/// Everything below this line of a page is generated.
const MARK: &str =
    "<!-- Generated from the code by server/tests/processes/generated_docs.rs. Do not edit below this line. -->\n";

/// The columns at which list entries wrap.
const WRAP_COLUMNS: usize = 120;
/// The columns that no line may exceed. The row of a table cannot wrap, so what does not fit moves below the table.
const MAX_COLUMNS: usize = 160;

fn check(page: &str, generated: &str) {
    assert_eq!(generated.lines().find(|line| columns(line) > MAX_COLUMNS), None, "a line of docs/{page} is too long");
    let path = format!("{}/../docs/{page}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).expect("the page exists");
    let (written, found) = text.split_once(MARK).expect("the page has the mark");
    if std::env::var_os("DOTTED_WRITE_DOCS").is_some() {
        return std::fs::write(&path, [written, MARK, generated].concat()).expect("the page is written");
    }
    assert!(found == generated, "docs/{page} is out of date: run this test with DOTTED_WRITE_DOCS=1");
}

fn columns(line: &str) -> usize {
    line.chars().count()
}

/// Escapes text that is not in a code span.
fn prose(text: &str) -> String {
    text.replace('<', "&lt;")
}

/// Formats the text as an entry of a list that is nested in `depth` others.
fn list_entry(depth: usize, text: &str) -> String {
    let indent = "  ".repeat(depth);
    let words: Vec<&str> = text.split_whitespace().collect();
    let mut entry = String::new();
    let mut line = format!("{indent}-");
    // At the start of a line these words would open a list, a quotation or a heading.
    for unbroken in words.chunk_by(|_, next| ["-", "+", "*", "1.", ">", "#"].contains(next)) {
        let unbroken = unbroken.join(" ");
        if columns(&line) + 1 + columns(&unbroken) > WRAP_COLUMNS {
            let _ = writeln!(entry, "{line}");
            line = format!("{indent} ");
        }
        line.extend([" ", unbroken.as_str()]);
    }
    format!("{entry}{line}\n")
}

/// Splits a summary such as `key [path]: returns ..` into its syntax and a sentence.
fn split_syntax(summary: &str) -> Option<(&str, String)> {
    let is_sentence = matches!(summary.as_bytes(), [b'A'..=b'Z', b'a'..=b'z', ..]);
    let (syntax, description) = summary.split_once(": ").filter(|_| !is_sentence)?;
    let (initial, rest) = description.split_at_checked(1)?;
    Some((syntax, format!("{}{rest}", initial.to_uppercase())))
}

/// A command's row in the table of its group, and its entries in the list below that table.
struct CommandText {
    row: String,
    notes: Vec<String>,
}

/// Describes a command, given its entry in the reply of `COMMAND`.
fn describe_command(command: &server::command::Command, info: &[Value]) -> CommandText {
    let name = command.name;
    let row = |summary: &str| format!("| `{name}` | {} |", prose(summary).replace('|', "\\|"));
    let mut summary = command.summary.to_owned();
    let mut notes = Vec::new();
    if columns(&row(&summary)) > MAX_COLUMNS
        && let Some((syntax, sentence)) = split_syntax(command.summary)
    {
        notes.push(format!("`{name}` takes `{syntax}`."));
        summary = sentence;
    }
    if columns(&row(&summary)) > MAX_COLUMNS {
        notes.push(format!("`{name}`: {}", prose(&summary)));
        summary = "See below.".to_owned();
    }
    // The name of a subcommand is `command|subcommand`.
    let subcommand = |sub: &Value| format!("`{}`", sub.items()[0].text()[name.len() + 1..].to_uppercase());
    let subcommands: Vec<String> = info[9].items().iter().map(subcommand).collect();
    if !subcommands.is_empty() {
        notes.push(format!("`{name}` has the subcommands {}.", subcommands.join(", ")));
    }
    CommandText { row: row(&summary), notes }
}

#[test]
fn the_reference_of_commands_is_current() {
    let all = in_memory(&[]).client().call_frame(&["COMMAND"]);
    let mut groups: BTreeMap<&str, BTreeMap<&str, CommandText>> = BTreeMap::new();
    for info in all.items().iter().map(Value::items) {
        let command = server::command::find(info[0].text().as_bytes()).expect("a listed command exists");
        groups.entry(command.group).or_default().insert(command.name, describe_command(command, info));
    }
    let mut page = "\n## All commands\n\n".to_owned();
    page.push_str("`COMMAND INFO name` gives a command's number of arguments and its ACL categories.\n");
    for (group, commands) in groups {
        let _ = write!(page, "\n### Group {group}\n\n| command | summary |\n|---|---|\n");
        let mut list = String::new();
        for text in commands.values() {
            let _ = writeln!(page, "{}", text.row);
            list.extend(text.notes.iter().map(|note| list_entry(0, note)));
        }
        if !list.is_empty() {
            let _ = write!(page, "\n{list}");
        }
    }
    check("commands.md", &page);
}

/// Asks the node whether `CONFIG SET` changes a setting.
fn is_changeable(client: &mut Client, name: &str) -> bool {
    let reply = client.call(&["CONFIG", "SET", name, "?"]);
    // `appendonly` and `appendfsync` are accepted only if nothing has to change.
    !["Unknown option", "immutable", "cannot be honoured", "'append"].iter().any(|it| reply.contains(it))
}

/// Describes a setting in a list entry, and each of its possible values in a nested one.
fn describe_setting(flag: &Arg, client: &mut Client) -> String {
    let name = flag.get_long().expect("every flag is long");
    let value = flag.get_value_names().filter(|_| flag.get_action().takes_values());
    let value = value.map_or_else(String::new, |names| format!(" {}", names[0]));
    let default = flag.get_default_values().first().filter(|it| !it.is_empty());
    let default = default.map(|it| format!("default `{}`", it.display()));
    let changeable = is_changeable(client, name).then(|| "`CONFIG SET` changes it".to_owned());
    let facts: Vec<String> = default.into_iter().chain(changeable).collect();
    let facts = if facts.is_empty() { String::new() } else { format!(" ({})", facts.join("; ")) };

    let sentence = |help: &StyledStr| {
        let text = prose(&help.to_string());
        if text.ends_with('.') { text } else { format!("{text}.") }
    };
    let help = flag.get_long_help().or(flag.get_help()).expect("every flag has help");
    let mut entry = list_entry(0, &format!("`--{name}{value}`{facts}: {}", sentence(help)));
    for value in flag.get_possible_values() {
        if let Some(help) = value.get_help() {
            entry.push_str(&list_entry(1, &format!("`{}`: {}", value.get_name(), sentence(help))));
        }
    }
    entry
}

#[test]
fn the_reference_of_settings_is_current() {
    let node = in_memory(&[]);
    let mut client = node.client();
    let serve = with_headings(ServeOptions::augment_args(clap::Command::new("serve")));
    let mut sections = BTreeMap::<Option<&str>, String>::new();
    for flag in serve.get_arguments().filter(|flag| !flag.is_hide_set()) {
        sections.entry(flag.get_help_heading()).or_default().push_str(&describe_setting(flag, &mut client));
    }
    let mut page = "\n## Settings\n".to_owned();
    for (heading, entries) in sections {
        let _ = write!(page, "\n### {}\n\n{entries}", heading.unwrap_or("The usual settings"));
    }
    let _ = write!(
        page,
        "\n## Tools\n\n`dotted TOOL --help` lists the flags of each.\n\n```text\n{}```\n",
        stdout_of(&dotted(&["--help"]))
    );
    check("configuration.md", &page);
}
