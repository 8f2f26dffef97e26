//! The generated parts of the manual are current. `DOTTED_WRITE_DOCS=1 cargo test -p server --test processes reference`
//! rewrites them.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use clap::{Arg, Args as _};
use redis_protocol::resp2::types::OwnedFrame;
use server::config::ServeOptions;

use crate::support::{dotted, in_memory, stdout_of};

/// Everything below this line of a page is generated.
const MARK: &str =
    "<!-- Generated from the code by server/tests/processes/reference.rs. Do not edit below this line. -->\n";

fn check(page: &str, generated: &str) {
    let path = format!("{}/../docs/{page}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).expect("the page exists");
    let (written, found) = text.split_once(MARK).expect("the page has the mark");
    if std::env::var_os("DOTTED_WRITE_DOCS").is_some() {
        return std::fs::write(&path, [written, MARK, generated].concat()).expect("the page is written");
    }
    assert!(found == generated, "docs/{page} is out of date: run this test with DOTTED_WRITE_DOCS=1");
}

/// Text as the content of a table's cell.
fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('<', "&lt;").replace('\n', " ")
}

fn items(frame: &OwnedFrame) -> &[OwnedFrame] {
    if let OwnedFrame::Array(all) = frame { all } else { panic!("{frame:?} is no array") }
}

fn text_of(frame: &OwnedFrame) -> String {
    let (OwnedFrame::BulkString(bytes) | OwnedFrame::SimpleString(bytes)) = frame else {
        panic!("{frame:?} is no text")
    };
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn the_reference_of_commands_is_current() {
    let all = in_memory(&[]).client().call_frame(&["COMMAND"]);
    let mut groups: BTreeMap<&str, BTreeMap<&str, String>> = BTreeMap::new();
    for info in items(&all).iter().map(items) {
        let command = server::command::find(text_of(&info[0]).as_bytes()).expect("a listed command exists");
        let arguments = match command.arity {
            ..0 => format!("{} or more", -command.arity - 1),
            exact => (exact - 1).to_string(),
        };
        let categories: Vec<String> = items(&info[6]).iter().map(text_of).collect();
        let subcommands = items(&info[9]).iter().map(|sub| text_of(&items(sub)[0]).to_uppercase());
        let subcommands: Vec<String> =
            subcommands.map(|name| format!("`{}`", &name[command.name.len() + 1..])).collect();
        let more =
            if subcommands.is_empty() { String::new() } else { format!(" Subcommands: {}.", subcommands.join(", ")) };
        let row = format!(
            "| `{}` | {arguments} | {}{more} | {} |\n",
            command.name,
            cell(command.summary),
            categories.join(" ")
        );
        groups.entry(command.group).or_default().insert(command.name, row);
    }
    let mut page = "\n## All commands\n".to_owned();
    for (group, rows) in groups {
        let _ = write!(
            page,
            "\n### Group {group}\n\n| command | arguments | summary | ACL categories |\n|---|---|---|---|\n"
        );
        page.extend(rows.into_values());
    }
    check("commands.md", &page);
}

fn describe(flag: &Arg) -> String {
    let mut text = flag.get_long_help().or(flag.get_help()).expect("every flag has help").to_string();
    if !text.ends_with('.') {
        text.push('.');
    }
    for value in flag.get_possible_values() {
        text.extend(
            value
                .get_help()
                .map(|help| format!(" `{}`: {}.", value.get_name(), help.to_string().trim_end_matches('.'))),
        );
    }
    cell(&text)
}

#[test]
fn the_reference_of_settings_is_current() {
    let (node, serve) = (in_memory(&[]), ServeOptions::augment_args(clap::Command::new("serve")));
    let mut client = node.client();
    let mut page = "\n## Settings\n\n| setting | default | `CONFIG SET` | meaning |\n|---|---|---|---|\n".to_owned();
    for flag in serve.get_arguments().filter(|flag| !flag.is_hide_set()) {
        let name = flag.get_long().expect("every flag is long");
        let value = flag.get_value_names().filter(|_| flag.get_action().takes_values());
        let value = value.map_or_else(String::new, |names| format!(" {}", cell(&names[0])));
        let reply = client.call(&["CONFIG", "SET", name, "?"]);
        // `appendonly` and `appendfsync` are accepted only if nothing has to change.
        let is_fixed =
            ["Unknown option", "immutable", "cannot be honoured", "'append"].iter().any(|it| reply.contains(it));
        let is_live = !is_fixed;
        let default = flag.get_default_values().first().filter(|it| !it.is_empty());
        let default = default.map_or_else(String::new, |it| format!("`{}`", it.display()));
        let _ = writeln!(
            page,
            "| `--{name}{value}` | {default} | {} | {} |",
            if is_live { "yes" } else { "" },
            describe(flag)
        );
    }
    let _ = write!(
        page,
        "\n## Tools\n\n`dotted TOOL --help` lists the flags of each.\n\n```text\n{}```\n",
        stdout_of(&dotted(&["--help"]))
    );
    check("configuration.md", &page);
}
