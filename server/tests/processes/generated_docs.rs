//! The generated parts of the manual are current. `DOTTED_WRITE_DOCS=1 cargo test -p server --test processes generated_docs`
//! rewrites them.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use clap::builder::StyledStr;
use clap::{Arg, Args as _};
use server::ServeOptions;
use server::internals::with_headings;

use crate::support::{Client, Value, dotted, in_memory, stdout_of};

/// Everything below this line of a page is generated.
const MARK: &str =
    "<!-- Generated from the code by server/tests/processes/generated_docs.rs. Do not edit below this line. -->\n";

/// The columns at which list entries wrap.
const WRAP_COLUMNS: usize = 120;
/// The columns that no line may exceed.
const MAX_COLUMNS: usize = 160;

fn check(page: &str, generated: &str) {
    assert_eq!(
        generated.lines().find(|line| columns(line) > MAX_COLUMNS),
        None,
        "a line of docs/reference/{page} is too long"
    );
    let path = format!("{}/../docs/reference/{page}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).expect("the page exists");
    let (written, found) = text.split_once(MARK).expect("the page has the mark");
    if std::env::var_os("DOTTED_WRITE_DOCS").is_some() {
        return std::fs::write(&path, [written, MARK, generated].concat()).expect("the page is written");
    }
    assert!(found == generated, "docs/reference/{page} is out of date: run this test with DOTTED_WRITE_DOCS=1");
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
    for unbroken in words.chunk_by(|_, next| ["-", "+", "*", "1.", ">", "#", "|"].contains(next)) {
        let unbroken = unbroken.join(" ");
        if columns(&line) + 1 + columns(&unbroken) > WRAP_COLUMNS {
            let _ = writeln!(entry, "{line}");
            line = format!("{indent} ");
        }
        line.extend([" ", unbroken.as_str()]);
    }
    format!("{entry}{line}\n")
}

/// Formats the entry of a command or subcommand.
fn describe_command(syntax: &str, summary: &str) -> String {
    list_entry(0, &format!("`{}`: {}", syntax.trim_end(), prose(summary)))
}

#[test]
fn the_reference_of_commands_is_current() {
    let node = in_memory(&[]);
    let mut client = node.client();
    let all = client.call_frame(&["COMMAND"]);
    let mut groups: BTreeMap<&str, BTreeMap<&str, String>> = BTreeMap::new();
    for info in all.items().iter().map(Value::items) {
        let command = server::internals::find(info[0].text().as_bytes()).expect("a listed command exists");
        let name = command.name;
        let mut entries = String::new();
        if info[9].items().is_empty() {
            let summary = format!("{} {}", command.summary, command.describe_kind().unwrap_or_default());
            entries = describe_command(&format!("{name} {}", command.syntax), &summary);
        } else {
            // Two lines describe the command, and then two each subcommand.
            let help = client.call_frame(&[name, "HELP"]);
            for sub in help.items()[2..].chunks(2).filter(|sub| sub[0].text() != "HELP") {
                entries += &describe_command(&format!("{name} {}", sub[0].text()), &sub[1].text());
            }
        }
        groups.entry(command.group).or_default().insert(name, entries);
    }
    let mut page = "\n## All commands\n\n".to_owned();
    page.push_str("`[a]` is optional, `(a | b)` is one of several, and `a ..` is one or more. redis-cli shows the same as hints, and after `help`.\n");
    page.push_str("`HELP` lists a command's subcommands, and `COMMAND INFO name` gives its ACL categories.\n");
    page.push_str("A write merges, unless its entry says that it [decides](../concepts/guarantees.md#decisions).\n");
    for (group, commands) in groups {
        let _ = write!(page, "\n### Group {group}\n\n");
        page.extend(commands.into_values());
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
