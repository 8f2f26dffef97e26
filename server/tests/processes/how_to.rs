//! The programs of the manual, taken from their pages and run as the transcripts show.
//!
//! The example that embeds the server is a doctest of the crate `dotted-tests`.

use std::path::Path;
use std::process::Command;

use crate::conflicts::until_counted;
use crate::support::{
    Http, Process, dotted_path, sibling_values, stdout_of, three_nodes, three_nodes_with, until_synced,
};

const PAGES: &str = concat!(
    "\n",
    include_str!("../../../docs/offline/tokens.md"),
    "\n",
    include_str!("../../../docs/operations/after-a-netsplit.md"),
    "\n",
    include_str!("../../../docs/operations/capacity.md"),
    "\n",
    include_str!("../../../docs/operations/deploy.md"),
    "\n",
    include_str!("../../../docs/redis/change-feed.md"),
    "\n",
    include_str!("../../../docs/redis/connect.md"),
    "\n",
    include_str!("../../../docs/redis/siblings.md"),
);

/// Returns the code block in this language of the section with this heading.
pub(crate) fn block(heading: &str, language: &str) -> &'static str {
    let (_, rest) = PAGES.split_once(&format!("# {heading}\n")).expect("a page has the section");
    let section = rest.split("\n## ").next().unwrap_or_default();
    let opening = format!("{language}\n");
    let mut blocks = section.split("```").skip(1).step_by(2);
    blocks.find_map(|block| block.strip_prefix(opening.as_str())).expect("the section has the block")
}

/// A reader's shell, in which the ports of the page lead to the test's nodes.
struct Shell<'a> {
    folder: &'a Path,
    ports: Vec<(&'static str, &'a Process)>,
}

impl Shell<'_> {
    fn with_real_ports(&self, text: &str) -> String {
        let replace = |word: &str| {
            let digits = word.trim_end_matches(|character: char| !character.is_ascii_digit());
            match self.ports.iter().find(|(port, _)| *port == digits) {
                Some((port, node)) => word.replace(*port, node.address.rsplit(':').next().unwrap_or_default()),
                None => word.to_owned(),
            }
        };
        text.split_inclusive(|character: char| !character.is_ascii_digit()).map(replace).collect()
    }

    /// Saves the section's program under the name that its transcript uses.
    fn save(&self, heading: &str, language: &str, name: &str) {
        let program = self.with_real_ports(block(heading, language));
        std::fs::write(self.folder.join(name), program).expect("the program is saved");
    }

    /// Runs the commands of the section's transcript. Returns what they print, and what the page shows.
    fn run(&self, heading: &str) -> (String, String) {
        let binaries = Path::new(dotted_path()).parent().expect("the binary is in a folder");
        let path = format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap_or_default());
        let mut printed = String::new();
        let mut shown = String::new();
        for line in block(heading, "console").lines() {
            let Some(command) = line.strip_prefix("$ ") else {
                shown.extend([line, "\n"]);
                continue;
            };
            // The page shows replies as redis-cli prints them on a terminal.
            let command = self.with_real_ports(command).replace("redis-cli", "redis-cli --no-raw");
            let mut shell = Command::new("timeout");
            shell.args(["60", "sh", "-c", &command]).env("PATH", &path).current_dir(self.folder);
            printed.push_str(&stdout_of(&shell.output().expect("timeout runs")));
        }
        (printed, shown)
    }

    fn check_transcript(&self, heading: &str) {
        let (printed, shown) = self.run(heading);
        // Either of the two nodes may have coordinated on their side of a netsplit.
        assert_eq!(printed.replace("written by a, c", "written by a, b"), shown, "{heading}");
    }
}

/// Makes siblings in a netsplit, runs the section's program, and checks that every node has only the merged cart.
fn check_merge(heading: &str, language: &str, name: &str, merged: &str) {
    let data = tempfile::tempdir().expect("a directory");
    let [a, b, c] = three_nodes(data.path());
    let shell = Shell { folder: data.path(), ports: vec![("7001", &a), ("7002", &b), ("7003", &c)] };
    shell.check_transcript("Make siblings");
    c.client().until("DOT.GET cart", |reply| sibling_values(reply).len() == 2);
    until_synced(&[&a, &b, &c]);

    shell.save(heading, language, name);
    shell.check_transcript(heading);
    for node in [&a, &b, &c] {
        node.client().until("DOT.GET cart", |reply| sibling_values(reply) == [merged]);
    }
}

#[test]
#[ignore = "needs redis-cli and redis-py"]
fn python_program_after_a_netsplit_replaces_the_siblings_with_their_union() {
    check_merge("Resolve siblings from Python", "python", "cart.py", r#"["bread", "eggs", "milk"]"#);
}

#[test]
#[ignore = "needs redis-cli and node-redis"]
fn javascript_program_after_a_netsplit_replaces_the_siblings_with_their_union() {
    check_merge("Resolve siblings from JavaScript", "js", "cart.js", r#"["bread","eggs","milk"]"#);
}

#[test]
#[ignore = "needs redis-cli"]
fn lua_function_after_a_netsplit_replaces_the_siblings_with_their_union() {
    check_merge("Merge siblings on the server", "lua", "carts.lua", r#"["bread","milk"]"#);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn lua_function_without_items_to_merge_returns_nil_or_an_empty_cart() {
    let data = tempfile::tempdir().expect("a directory");
    let node = Process::serve(data.path(), &[]);
    let mut client = node.client();
    assert_eq!(client.call(&["FUNCTION", "LOAD", block("Merge siblings on the server", "lua")]), "carts");
    assert_eq!(client.run("FCALL merge_cart 1 cart"), "(nil)");

    // Equal values would count as one sibling.
    client.call(&["DOT.SET", "cart", "-", "[]"]);
    client.call(&["DOT.SET", "cart", "-", "[ ]"]);
    assert_eq!(sibling_values(&client.run("DOT.GET cart")).len(), 2);
    assert_eq!(client.run("FCALL merge_cart 1 cart"), "[]");
    assert_eq!(sibling_values(&client.run("DOT.GET cart")), ["[]"]);
}

fn numbers(text: &str) -> Vec<u64> {
    text.split(|character: char| !character.is_ascii_digit()).filter_map(|word| word.parse().ok()).collect()
}

#[test]
#[ignore = "needs redis-cli"]
fn sizing_script_on_the_sample_prints_the_figures_of_the_page_within_five_percent() {
    let data = tempfile::tempdir().expect("a directory");
    let node = Process::serve(&data.path().join("sample"), &[]);
    let shell = Shell { folder: data.path(), ports: vec![("7100", &node)] };
    shell.save("Size a node", "sh", "size.sh");
    let (printed, shown) = shell.run("Size a node");

    let measured = numbers(&printed);
    let documented = numbers(&shown);
    assert_eq!(measured.len(), documented.len(), "{printed}");
    for (measured, documented) in measured.into_iter().zip(documented) {
        assert!(measured.abs_diff(documented) <= documented / 20, "{printed}");
    }
}
#[test]
#[ignore = "needs redis-cli and redis-py"]
fn search_index_follows_a_bucket_through_a_deletion_and_a_flush() {
    let data = tempfile::tempdir().expect("a directory");
    let [a, b, c] = three_nodes(data.path());
    let shell = Shell { folder: data.path(), ports: vec![("7001", &a), ("7002", &b), ("7003", &c)] };
    shell.save("Keep a search index in step", "python", "search.py");
    shell.check_transcript("Keep a search index in step");
}

#[test]
#[ignore = "needs redis-cli"]
fn ten_thousand_keys_go_from_the_alert_to_no_conflicts() {
    let heading = "Resolve the conflicts";
    let data = tempfile::tempdir().expect("a directory");
    let [a, b, c] = three_nodes_with(data.path(), &["--http", "127.0.0.1:0"]);
    let shell = Shell { folder: data.path(), ports: vec![("7001", &a), ("7002", &b)] };
    let script = shell.with_real_ports(block(heading, "sh"));
    stdout_of(&Command::new("sh").args(["-ec", &script]).output().expect("sh runs"));
    until_synced(&[&a, &b, &c]);
    until_counted(&a, 8_000);
    a.until_logged("keys with conflicts: ");
    assert!(Http::of(&a).get("/metrics").text().contains("\ndotted_conflict_keys 8000\n"));

    shell.check_transcript(heading);
    until_counted(&c, 0);
    let reads =
        ["GET cart:7", "HGET user:7 city", "ZSCORE score:7 player", "PFCOUNT visitors:7", "DOT.TYPES session:7"];
    assert_eq!(reads.map(|read| c.client().run(read)), ["rome", "oslo", "90", "2", "string"]);
    let saved = std::fs::read_to_string(data.path().join("discarded.jsonl")).expect("the file");
    assert_eq!(saved.lines().filter(|line| line.contains("oslo")).count(), 4_000);
}
