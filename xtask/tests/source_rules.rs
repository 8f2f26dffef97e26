//! Rules for the source text: imports point down the layers, and comments and links stand alone.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The layers of a folder, from the top. A module may import only from the rows below its own. A row may name submodules.
const LAYERS: &[(&str, &[&str])] = &[
    (
        "replica/src",
        &[
            "sim",
            "core coverage",
            "capabilities duplicate_id partition",
            "cluster pack",
            "application cluster_metadata history key_hash message",
            "operation",
            "store",
            "wal",
            "record",
            "layout residual",
            "failure_detection merkle_tree model placement quorum vector_clock",
            "consistent_hashing",
            "digest",
            "error id",
        ],
    ),
    (
        "replica/src/core",
        &[
            "messages rounds shell view",
            "receive",
            "coordinate",
            "anti_entropy",
            "upkeep",
            "ownership",
            "replicate",
            "local",
            "interface",
        ],
    ),
    (
        "replica/src/partition",
        &[
            "calls/map calls/trial state",
            "calls/execute causal_order/held calls/reduced causal_order/lost_events causal_order/transfer",
            "calls/procedure anti_entropy/stream anti_entropy/missing integrity/verify",
            "calls/keys causal_order/merge",
            "causal_order/findings",
            "calls/results write/cancellation compaction/counters",
            "slot_moves/moved_cells write/eviction write/feed expiry/field_ttl expiry/field_index inspect write/trim expiry/key_ttl write/execute write/history",
            "slot_moves/references",
            "plain write/remove_plain slot_moves/retraction integrity/scrub_slices",
            "records/cells slot_moves/removed_entries",
            "write/clear expiry/hide write/increment",
            "records/cursor integrity/damaged expiry/key_index write/pending write/remove_by_prefix write/elision",
            "indexes/conflicts indexes/feeds records/open records/walk",
            "records/actor_table_recovery anti_entropy/lag records/large_value anti_entropy/log compaction/residuals records/meta records/meter records/overlap causal_order/dependencies write/notes anti_entropy/page_size indexes/ranks calls/reach records/replay compaction/incarnations share compaction/stability write/target causal_order/waiting indexes/watches",
        ],
    ),
    (
        "crdt/src",
        &[
            "precompiled",
            "hub laws prelude serde_form serde_view",
            "durable",
            "types",
            "sequence stored token",
            "sync",
            "bytes",
            "kernel",
            "cell error small_map",
            "btree",
        ],
    ),
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace")
}

/// The files with this extension below a folder, by their paths from the workspace's root.
fn files(folder: impl AsRef<Path>, extension: &str) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(root().join(&folder)).expect("a folder").flatten() {
        let path = folder.as_ref().join(entry.file_name());
        if entry.path().is_dir()
            && !["target", "node_modules"].iter().any(|name| entry.file_name() == *name)
            && !entry.file_name().to_string_lossy().starts_with('.')
        {
            found.extend(files(path, extension));
        } else if path.extension().is_some_and(|it| it == extension) {
            found.push((path, std::fs::read_to_string(entry.path()).expect("text")));
        }
    }
    found
}

/// The code of a file without comments, tests and public re-exports.
fn code(text: &str) -> String {
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let (mut code, mut is_skipped) = (String::new(), false);
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
        is_skipped |= line.starts_with("pub use ") || line == "#[cfg(test)]";
        code.extend((!is_skipped).then(|| format!("{line} ")));
        is_skipped &= !line.ends_with([';', '}']);
    }
    code
}

/// The paths that a `use` tree or a path at the start of the text names, and the rest of the text.
fn paths(text: &str) -> (Vec<Vec<&str>>, &str) {
    if let Some(mut rest) = text.strip_prefix('{') {
        let mut all = Vec::new();
        loop {
            let (found, after) = paths(rest.trim_start());
            let end = after.find([',', '}']).expect("a group ends");
            all.extend(found);
            rest = &after[end + 1..];
            if after[end..].starts_with('}') {
                return (all, rest);
            }
        }
    }
    let (name, rest) = text.split_at(text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len()));
    let Some(rest) = rest.strip_prefix("::") else { return (vec![vec![name]], rest) };
    let (tails, rest) = paths(rest);
    (tails.into_iter().map(|tail| [vec![name], tail].concat()).collect(), rest)
}

/// The paths from the crate's root that a module's code names. A name in the root stands for where `lib` takes it from.
fn imports<'t>(module: &[&'t str], code: &'t str, lib: &'t str) -> Vec<Vec<&'t str>> {
    let exported: Vec<_> = lib.split("\npub use ").skip(1).flat_map(|it| paths(it).0).collect();
    let starts = ["crate::", "super::"].into_iter().flat_map(|start| code.match_indices(start));
    let absolute = |path: Vec<&'t str>| match path.iter().take_while(|name| **name == "super").count() {
        0 => {
            let is_it = |it: &&Vec<&str>| it.iter().rfind(|name| **name != "self") == Some(&path[1]);
            exported.iter().find(is_it).cloned().unwrap_or_else(|| path[1..].to_vec())
        }
        up => [&module[..module.len() - up], &path[up..]].concat(),
    };
    starts
        .filter(|(at, _)| !code[..*at].ends_with([':', '$']))
        .flat_map(|(at, _)| paths(&code[at..]).0)
        .map(absolute)
        .collect()
}

/// The imports of a module that do not point down these layers, which are those of the module `parent`.
fn upward(rows: &[&str], parent: &[&str], module: &[&str], text: &str, lib: &str) -> Vec<String> {
    // The row of a path, and the name by which that row has it.
    let place = |path: &[&str]| {
        let below = path.strip_prefix(parent)?;
        let has_path = |name: &&str| below.starts_with(&name.split('/').collect::<Vec<_>>());
        rows.iter().enumerate().find_map(|(index, row)| Some((index, row.split(' ').find(has_path)?)))
    };
    let (own_row, own) = place(module).unwrap_or_else(|| panic!("give {} a row in LAYERS", module.join("/")));
    let is_upward = |path: &Vec<&str>| place(path).is_some_and(|(row, other)| other != own && row <= own_row);
    let code = code(text);
    let found = imports(module, &code, lib).into_iter().filter(is_upward);
    found.map(|path| format!("{} imports {}", module.join("::"), path.join("::"))).collect()
}

#[test]
fn no_module_imports_from_its_own_or_a_higher_layer() {
    let mut faults = Vec::new();
    for (folder, rows) in LAYERS {
        let parent: Vec<&str> = folder.split('/').collect();
        let lib = std::fs::read_to_string(root().join(parent[0]).join("src/lib.rs")).expect("a library");
        for (path, text) in files(folder, "rs") {
            let path = path.with_extension("");
            let module: Vec<&str> = path.iter().skip(2).filter_map(|name| name.to_str()).collect();
            let only_lists_modules = code(&text).split_terminator("; ").all(|item| item.contains("mod "));
            if !matches!(module[..], ["lib" | "main"]) && !only_lists_modules {
                faults.extend(upward(rows, &parent[2..], &module, &text, &lib));
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn layer_check_detects_every_form_of_upward_import() {
    let found =
        |text| upward(&["top", "side own", "low"], &[], &["own", "file"], text, "\npub use top::{Thing};").len();
    let upward = [
        "use crate::top::Thing;",
        "use crate::{low::A,\n side};",
        "use super::super::top;",
        "use crate::Thing;",
        "fn f() { crate::top::g() }",
    ];
    assert_eq!(upward.map(found), [1; 5]);
    assert_eq!(
        ["use crate::low::A;", "use super::top;", "// crate::top", "pub use crate::top::Thing;"].map(found),
        [0; 4]
    );
}

/// The rooms of the server, in their order. The other modules of its root are for the program `dotted` and for tests.
const ROOMS: &str = "base storage access cluster pipeline pubsub http types scripts moves feeds documents conflicts history backup eviction admin tools serve";

/// The rooms that a room's first lines allow, as in "Imports: `pipeline` and earlier rooms, `types`."
fn allowed_rooms(room: &str) -> Vec<&'static str> {
    let text = std::fs::read_to_string(root().join(format!("server/src/{room}.rs"))).expect("a room");
    let header = text.lines().take_while(|line| line.starts_with("//!"));
    let line =
        header.filter_map(|line| line.strip_prefix("//! Imports: ")).next().expect("a room says what it imports");
    let line = line.split('.').next().unwrap_or_default();
    let earlier: Vec<&str> = ROOMS.split(' ').take_while(|other| *other != room).collect();
    let mut allowed = Vec::new();
    for part in line.split(", ").filter(|part| *part != "none") {
        let name = part.split('`').nth(1).expect("a name");
        let at =
            earlier.iter().position(|other| *other == name).unwrap_or_else(|| panic!("{name} is not before {room}"));
        allowed.extend(&earlier[if part.ends_with("and earlier rooms") { 0 } else { at }..=at]);
    }
    allowed
}

/// The faults of a file of a room. A method of a state could be called without an import, so only the state's own room may add one.
fn room_faults(module: &[&str], allowed: &[&str], text: &str) -> Vec<String> {
    let code = code(&text.replace("pub use ", "use "));
    let is_forbidden =
        |path: &Vec<&str>| path.first().is_some_and(|room| *room != module[0] && !allowed.contains(room));
    let imported = imports(module, &code, "").into_iter().filter(is_forbidden);
    let mut faults: Vec<String> = imported.map(|path| format!("imports {}", path.join("::"))).collect();
    for (state, room) in
        [("BaseState", "base"), ("StorageState", "storage"), ("ClusterState", "cluster"), ("Host", "pipeline")]
    {
        if module[0] != room && code.contains(&format!("impl {state} {{")) {
            faults.push(format!("adds methods to {state}"));
        }
    }
    faults.into_iter().map(|fault| format!("{} {fault}", module.join("::"))).collect()
}

#[test]
fn each_room_of_the_server_imports_only_what_its_first_lines_allow() {
    let mut faults = Vec::new();
    for (path, text) in files("server/src", "rs") {
        let path = path.with_extension("");
        let module: Vec<&str> = path.iter().skip(2).filter_map(|name| name.to_str()).collect();
        if !["lib", "main", "allocator", "cli", "internals"].contains(&module[0]) {
            assert!(ROOMS.split(' ').any(|room| room == module[0]), "add {} to ROOMS", module[0]);
            faults.extend(room_faults(&module, &allowed_rooms(module[0]), &text));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn room_check_detects_each_way_to_another_room() {
    let found = |text| room_faults(&["feeds", "file"], &["pipeline"], text).len();
    let wrong = [
        "use crate::backup::A;",
        "use crate::Node;",
        "pub use crate::serve::B;",
        "fn f() { crate::admin::g() }",
        "impl Host {}",
    ];
    assert_eq!(wrong.map(found), [1; 5]);
    assert_eq!(["use crate::pipeline::Host;", "use super::other;", "use crate::feeds::C;"].map(found), [0; 3]);
    assert_eq!(allowed_rooms("moves"), ["base", "storage", "access", "cluster", "pipeline", "types"]);
}

/// A method of `Core` could call any part without an import. The parts' handles borrow only lower parts, so they cannot.
#[test]
fn no_part_of_the_core_names_the_core() {
    let dispatch = ["messages", "rounds", "shell", "view"];
    // A job's continuation is given the core, from which it takes the part that has started the job.
    let continuations = Path::new("replica/src/core/local/jobs.rs");
    for (path, text) in files("replica/src/core", "rs") {
        let part = path.with_extension("").iter().nth(3).expect("a module").to_owned();
        if dispatch.iter().any(|name| part == *name) || path == continuations {
            continue;
        }
        let code = code(&text).replace("Extent::Core", "");
        let mut words = code.split(|c: char| !c.is_alphanumeric() && c != '_');
        assert!(words.all(|word| word != "Core"), "{} names Core", path.display());
    }
}

/// Rustdoc and editors show the first sentence of a comment alone, so it has to name what it describes.
#[test]
fn a_doc_comment_opens_with_its_subject() {
    let mut faults = Vec::new();
    for (path, text) in ["causal/src", "crdt/src", "replica/src", "server/src"].iter().flat_map(|it| files(it, "rs")) {
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        let is_doc = |line: &&str| line.starts_with("///") || line.starts_with("//!");
        for at in (0..lines.len()).filter(|at| is_doc(&lines[*at]) && (*at == 0 || !is_doc(&lines[at - 1]))) {
            let item = lines[at..].iter().find(|line| !is_doc(line) && !line.starts_with('#'));
            let is_shown = lines[at].starts_with("//!") || item.is_some_and(|item| item.starts_with("pub "));
            let openings = ["The same ", "The same,", "The same.", "What ", "Who ", "Whom ", "Whoever "];
            if is_shown && openings.iter().any(|opening| lines[at][3..].trim_start().starts_with(opening)) {
                faults.push(format!("{}:{}: {}", path.display(), at + 1, lines[at]));
            }
        }
        faults.extend(text.contains("The story").then(|| format!("{}: a comment tells a story", path.display())));
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

/// The identifier or macro variable at the start of the text.
fn leading_name(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_' && c != '$').next().unwrap_or_default()
}

/// The comments and attributes directly above a line.
fn preamble(lines: &[&str], at: usize) -> String {
    let above = lines[..at].iter().rev().map(|line| line.trim());
    above.take_while(|line| line.starts_with("//") || line.starts_with("#[")).collect::<Vec<_>>().join("\n")
}

/// The names that a name in this line stands for. A macro variable stands for the first name in each line of the
/// macro's calls.
fn expansions<'t>(name: &'t str, lines: &[&'t str], at: usize) -> Vec<&'t str> {
    if !name.starts_with('$') {
        return vec![name];
    }
    let definition = lines[..at].iter().rev().find_map(|line| line.strip_prefix("macro_rules! ")).expect("a macro");
    let call = format!("{}!", leading_name(definition));
    let (mut names, mut is_in_call) = (Vec::new(), false);
    for &line in lines {
        if !line.starts_with(' ') && !line.is_empty() {
            is_in_call = line.starts_with(&call);
        } else if is_in_call {
            names.push(leading_name(line.trim_start()));
        }
    }
    names.retain(|name| !name.is_empty());
    assert!(!names.is_empty(), "no call of {call} gives {name} a value");
    names
}

/// The type and name of each method that rustdoc shows from the `impl Edit<'_, Type>` blocks of a file.
fn edit_methods<'t>(lines: &[&'t str]) -> Vec<(&'t str, &'t str)> {
    let is_hidden = |at| preamble(lines, at).contains("#[doc(hidden)]");
    let mut found = Vec::new();
    for (start, &header) in lines.iter().enumerate() {
        let Some((indent, rest)) = header.split_once("impl") else { continue };
        let Some((_, target)) = rest.split_once("Edit<'") else { continue };
        if !indent.trim().is_empty() || is_hidden(start) {
            continue;
        }
        let (_, target) = target.split_once(", ").expect("a type after the lifetime");
        let target = target.split('<').next().and_then(|path| path.rsplit("::").next()).expect("a type");
        let end = format!("{indent}}}");
        for at in (start..lines.len()).take_while(|at| lines[*at] != end) {
            let Some(method) = lines[at].trim_start().strip_prefix("pub fn ") else { continue };
            if is_hidden(at) {
                continue;
            }
            for owner in expansions(leading_name(target), lines, at) {
                for name in expansions(leading_name(method), lines, at) {
                    found.push((owner, name));
                }
            }
        }
    }
    found
}

/// Rustdoc shows the methods of `Edit<'_, Type>` only on the page of `Edit`, so the type's page has to list them.
#[test]
fn the_page_of_a_type_names_each_of_its_edits() {
    let sources = files("crdt/src", "rs");
    let (mut pages, mut methods) = (BTreeMap::<&str, String>::new(), Vec::new());
    for (_, text) in &sources {
        let lines: Vec<&str> = text.lines().collect();
        methods.extend(edit_methods(&lines));
        for (at, &line) in lines.iter().enumerate() {
            let line = line.trim_start();
            // A type that a macro declares has its comment in the call, above `Name, ..`.
            let name = leading_name(line.strip_prefix("pub struct ").unwrap_or(line));
            if line.starts_with("pub struct ") || line[name.len()..].starts_with(", ") {
                pages.entry(name).or_default().push_str(&preamble(&lines, at));
            }
        }
    }
    for known in [("List", "move_to"), ("MinRegister", "write"), ("Document", "counter"), ("S", "clear")] {
        assert!(methods.contains(&known), "the scan misses {known:?}");
    }

    let mut faults = Vec::new();
    for (owner, method) in methods {
        // The edits of every type `S`, and those of a type from another crate, are on the page of `Edit`.
        let page = if matches!(owner, "S" | "DotFun") { "Edit" } else { owner };
        if !pages.get(page).is_some_and(|text| text.contains(&format!("`{method}("))) {
            faults.push(format!("the comment of {page} does not list `{method}(..)`"));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn every_relative_link_in_the_docs_resolves() {
    let anchor = |heading: &str| {
        let heading = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        heading.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
    };
    let mut faults = Vec::new();
    for (path, text) in files("", "md") {
        let prose: String = text.split("```").step_by(2).collect();
        let links = prose.split("](").skip(1).filter_map(|it| it.split(')').next());
        for link in links.filter(|link| !link.contains("://") && !link.contains("::")) {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { root().join(&path) } else { root().join(&path).with_file_name(file) };
            let has_heading = |text: String| text.lines().any(|line| line.starts_with('#') && anchor(line) == heading);
            if !target.exists() || !(heading.is_empty() || std::fs::read_to_string(&target).is_ok_and(has_heading)) {
                faults.push(format!("{}: {link}", path.display()));
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

/// The tiers name their programs. One that they do not name would never run its `#[ignore]` tests or its full seeds.
#[test]
fn long_tier_names_every_test_program() {
    let tiers = include_str!("../src/tiers.rs");
    for (path, _) in files("", "rs") {
        let path = path.with_extension("");
        let parts: Vec<&str> = path.iter().filter_map(|part| part.to_str()).collect();
        if let [_, "tests", program] | [_, "tests", program, "main"] = parts[..] {
            assert!(tiers.contains(&format!("--test {program}")), "{}", path.display());
        }
    }
}

/// A driver with its own list of switches falls behind the server's, and then checks code that no user runs.
#[test]
fn server_and_test_drivers_take_their_features_from_one_function() {
    let switches = ["use_wal", "log_splices"];
    // The first only checks that partitions load. The others show and test the drivers that users write.
    let without_features = [
        "server/src/storage/recovery.rs",
        "replica/src/lib.rs",
        "replica/examples/seats/node.rs",
        "replica/tests/all/nodes/drivers.rs",
    ];
    for (path, text) in ["replica", "server", "tests"].into_iter().flat_map(|folder| files(folder, "rs")) {
        if path.starts_with("replica/src/core") || without_features.iter().any(|it| path.ends_with(it)) {
            continue;
        }
        for switch in switches {
            assert!(!text.contains(&format!(".{switch}(")), "{} calls {switch}", path.display());
        }
        let has_features = text.contains(".use_server_features(");
        assert!(has_features || !text.contains("Core::new("), "{} lacks the server's features", path.display());
    }
}
