//! The syntax that `COMMAND DOCS` reports is the one that the handlers take, and redis-cli can show it.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use crate::support::{Process, Value, in_memory, stdout_of};

type Words = Vec<String>;

fn field<'v>(map: &'v Value, name: &str) -> Option<&'v Value> {
    map.items().chunks(2).find(|pair| pair[0].text() == name).map(|pair| &pair[1])
}

fn items_of<'v>(map: &'v Value, name: &str) -> &'v [Value] {
    field(map, name).map_or(&[], Value::items)
}

/// Returns the name and the documentation of each subcommand, and of each command that has none.
fn leaves(docs: &Value) -> Vec<(String, &Value)> {
    let mut found = Vec::new();
    for pair in docs.items().chunks(2) {
        match field(&pair[1], "subcommands") {
            Some(subcommands) => found.extend(leaves(subcommands)),
            None => found.push((pair[0].text().replace('|', " ").to_uppercase(), &pair[1])),
        }
    }
    found
}

fn sample(name: &str) -> &'static str {
    match name {
        "timeout" => "0.01",
        "path" => "$",
        "context" => "-",
        "encoding" => "u8",
        "duration" => "1h",
        "command" => "INFO",
        _ => "1",
    }
}

/// Returns a use of an argument, and then one more for each option or alternative inside it.
fn uses_of(argument: &Value) -> Vec<Words> {
    let parts = items_of(argument, "arguments");
    let mut uses = match field(argument, "type").expect("a type").text().as_str() {
        "pure-token" => vec![Words::new()],
        "block" => uses_of_all(parts),
        "oneof" => parts.iter().flat_map(uses_of).collect(),
        _ => vec![vec![sample(&field(argument, "name").expect("a name").text()).to_owned()]],
    };
    if let Some(token) = field(argument, "token") {
        uses.iter_mut().for_each(|words| words.insert(0, token.text()));
    }
    if items_of(argument, "flags").iter().any(|flag| flag.text() == "optional") {
        uses.insert(0, Words::new());
    }
    uses
}

/// Varies one argument at a time.
fn uses_of_all(arguments: &[Value]) -> Vec<Words> {
    let of_each: Vec<Vec<Words>> = arguments.iter().map(uses_of).collect();
    let plain: Vec<Words> = of_each.iter().map(|uses| uses[0].clone()).collect();
    let mut all = vec![plain.concat()];
    for (at, uses) in of_each.iter().enumerate() {
        for variant in &uses[1..] {
            let mut parts = plain.clone();
            parts[at].clone_from(variant);
            all.push(parts.concat());
        }
    }
    all
}

#[test]
fn handlers_take_every_documented_option() {
    const REFUSALS: [&str; 6] = [
        "wrong number of arguments",
        "unknown subcommand",
        "unknown command",
        "unrecognized",
        "unsupported option",
        "err dot.",
    ];
    // The first ends the node, the second has no reply, and the others leave state that hides the errors of later commands.
    const NOT_RUN: [&str; 5] = ["SHUTDOWN", "CLIENT REPLY", "DOT.BUCKET SET", "DOT.SLOTS GATHER", "DOT.SLOTS SPREAD"];
    let folder = tempfile::tempdir().unwrap();
    let node = in_memory(&["--faults", "--dir", folder.path().to_str().unwrap()]);
    let docs = node.client().call_frame(&["COMMAND", "DOCS"]);
    let mut refused = Vec::new();
    let mut count = 0;
    for (name, docs) in leaves(&docs).into_iter().filter(|(name, _)| !NOT_RUN.contains(&name.as_str())) {
        for words in uses_of_all(items_of(docs, "arguments")) {
            let line = format!("{name} {}", words.join(" "));
            let mut client = node.client();
            client.run("DEL 1");
            let reply = client.call_frame(&line.split_whitespace().collect::<Vec<_>>());
            let text = if reply.is_error() { reply.text().to_lowercase() } else { String::new() };
            let is_refused = text == "err syntax error" || REFUSALS.iter().any(|refusal| text.contains(refusal));
            if is_refused && !text.contains("needs resp3") {
                refused.push(format!("{line}: {text}"));
            }
            count += 1;
        }
    }
    assert!(count > 800, "{count}");
    assert!(refused.is_empty(), "{refused:#?}");
}

/// Adds the words that the handlers in a folder compare their arguments with.
fn add_keywords(folder: &Path, keywords: &mut BTreeSet<String>) {
    for entry in std::fs::read_dir(folder).expect("the folder of the docs") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            add_keywords(&path, keywords);
            continue;
        }
        for line in std::fs::read_to_string(&path).expect("a page").lines() {
            let compared = line.split(".is(").skip(1).filter_map(|call| call.split(')').next());
            let matched = line.split_once("=>").map(|(pattern, _)| pattern);
            for literal in compared.chain(matched).flat_map(|code| code.split('"').skip(1).step_by(2)) {
                if !literal.is_empty() && literal.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'-') {
                    keywords.insert(literal.to_owned());
                }
            }
        }
    }
}

#[test]
fn every_option_of_a_handler_is_documented() {
    // Handlers name these only to refuse them.
    const REFUSED: &str = "ADDSLOTS DELSLOTS FAILOVER FORGET LOADEX MEET REPLICATE SETSLOT UNLOAD SYNC PSYNC";
    const ERROR_CODES: &str = "BADCURSOR CHECKFAILED CROSSSLOT MAYCREATE NOGROUP NOQUORUM REFUSED UNBLOCKED WRONGTYPE";
    let docs = in_memory(&[]).client().call_frame(&["COMMAND", "DOCS"]);
    let mut documented: BTreeSet<String> =
        REFUSED.split(' ').chain(ERROR_CODES.split(' ')).map(str::to_owned).collect();
    for (name, docs) in leaves(&docs) {
        documented.extend(name.split(' ').map(str::to_owned));
        documented.extend(uses_of_all(items_of(docs, "arguments")).concat());
    }
    let mut keywords = BTreeSet::new();
    for room in "pipeline pubsub types scripts moves feeds documents conflicts backup admin".split(' ') {
        add_keywords(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(room), &mut keywords);
    }
    assert!(keywords.contains("WITHMATCHLEN") && keywords.contains("IFCURRENT"));
    assert_eq!(Vec::from_iter(keywords.difference(&documented)), Vec::<&String>::new());
}

#[test]
fn help_lists_each_subcommand_with_its_syntax_and_its_own_summary() {
    let node = in_memory(&[]);
    let mut client = node.client();
    assert!(client.run("DOT.FAULT HELP").contains("\nCUT node ..\n    Separates these nodes from all others.\n"));
    let docs = client.call_frame(&["COMMAND", "DOCS"]);
    for pair in docs.items().chunks(2) {
        let subcommands = items_of(&pair[1], "subcommands").chunks(2);
        let summaries: BTreeSet<String> =
            subcommands.clone().map(|it| field(&it[1], "summary").unwrap().text()).collect();
        assert_eq!(summaries.len(), subcommands.len(), "{}", pair[0].text());
    }
}

fn help_of(redis_cli: &str, node: &Process, topic: &str) -> String {
    let port = node.address.rsplit(':').next().expect("a port");
    // redis-cli asks for the documentation only on a terminal, which this variable feigns. There it does not see its input end.
    let script = format!("printf 'help {topic}\\rquit\\r' | FAKETTY_WITH_PROMPT=1 timeout 60 {redis_cli} -p {port}");
    let mut shell = Command::new("sh");
    stdout_of(&shell.args(["-c", &script]).env("REDISCLI_HISTFILE", "/dev/null").output().expect("sh runs"))
}

#[test]
#[ignore = "needs redis-cli 7 and 8"]
fn redis_cli_shows_the_arguments_of_commands() {
    let node = in_memory(&[]);
    for redis_cli in ["redis-cli", concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools/redis/bin/redis-cli")] {
        let all = ["@string", "@dot", "@server", "@stream"].map(|group| help_of(redis_cli, &node, group)).concat();
        assert!(!all.contains("(null)"), "{all}");
        for syntax in
            ["key [OWNERS|LOCAL] [JSON]", "key value [key value ...]", "[EX seconds|PX ms|", "node [node ...]"]
        {
            assert!(all.contains(syntax), "{redis_cli} lacks {syntax}: {all}");
        }
    }
}
