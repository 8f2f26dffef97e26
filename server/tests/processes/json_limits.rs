//! Every command on a document ends within the limits of a command, whatever its path.

use serde_json::{Value, json};

use crate::support::{Client, in_memory};

/// Every command with a path.
const COMMANDS: [&str; 24] = [
    "JSON.GET k PATH",
    "JSON.GET k INDENT ................ PATH PATH",
    "JSON.MGET k PATH",
    "JSON.RESP k PATH",
    "JSON.DEBUG MEMORY k PATH",
    "JSON.TYPE k PATH",
    "JSON.STRLEN k PATH",
    "JSON.OBJLEN k PATH",
    "JSON.OBJKEYS k PATH",
    "JSON.SIBLINGS k PATH",
    "JSON.ARRLEN k PATH",
    "JSON.ARRINDEX k PATH VALUE",
    "JSON.TOGGLE k PATH",
    "JSON.TOTEXT k PATH",
    "JSON.NUMINCRBY k PATH 1",
    "JSON.STRAPPEND k PATH \"s\"",
    "DOT.RESOLVE k LWW KEYWORD PATH",
    "JSON.ARRAPPEND k PATH VALUE",
    "JSON.SET k PATH VALUE",
    "JSON.MERGE k PATH VALUE",
    "JSON.ARRPOP k PATH",
    "JSON.ARRTRIM k PATH 0 0",
    "JSON.CLEAR k PATH",
    "JSON.DEL k PATH",
];

fn run(client: &mut Client, command: &str, path: &str, value: &Value) -> String {
    let value = value.to_string();
    let words = command.split(' ').map(|word| match word {
        "PATH" => path,
        "KEYWORD" => "PATH",
        "VALUE" => &value,
        other => other,
    });
    client.try_call_frame(&words.collect::<Vec<_>>()).unwrap_or_else(|why| panic!("{command} {path}: {why}")).text()
}

fn set(client: &mut Client, value: &Value) {
    assert_eq!(run(client, "JSON.SET k $ VALUE", "", value), "OK");
}

#[test]
#[ignore = "long: needs an optimized server, and Linux"]
fn wildcard_takes_no_more_than_the_memory_of_a_command() {
    let node = in_memory(&["--command-memory-bytes", "8mb"]);
    let mut client = node.client();
    let long = "n".repeat(300_000);
    let nested = (0..90).fold(json!({ &long: 1 }), |inner, _| json!([inner]));
    for document in [json!({ &long: vec![0; 3_000] }), json!(vec![[0]; 2_000]), nested] {
        for command in COMMANDS {
            for path in ["$..*", "$..*..*..*", "$.*"] {
                if path == "$..*" {
                    set(&mut client, &document);
                }
                run(&mut client, command, path, &json!({ &long: 1 }));
                assert!(node.peak_mib() < 400, "{command} {path}");
            }
        }
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn slow_filter_is_stopped_and_changes_nothing() {
    let node = in_memory(&["--lua-time-limit", "20"]);
    let mut client = node.client();
    let mut rng = fastrand::Rng::with_seed(1);
    let letters: String = (0..1_000_000).map(|_| if rng.bool() { 'a' } else { 'b' }).collect();
    for (document, path) in [(json!(vec![0; 10_000]), "$[?@ != $]"), (json!([letters]), "$[?!(@ =~ 'a[ab]{9000}c')]")] {
        set(&mut client, &document);
        for command in COMMANDS {
            let reply = run(&mut client, command, path, &json!(1));
            assert!(reply.contains("took longer than"), "{command} {path}: {reply}");
        }
        assert!(client.run("JSON.GET k") == document.to_string().as_str());
    }
}

#[test]
fn pattern_matches_or_is_refused() {
    let node = in_memory(&["--lua-time-limit", "60000"]);
    let mut client = node.client();
    set(&mut client, &json!(["bob_7", "zoë", "né good", ""]));
    for (pattern, expected) in [
        (r"^\w{3,30}$", r#"["bob_7","zoë"]"#),
        (r"\bgood\b", r#"["né good"]"#),
        ("^$", r#"[""]"#),
        ("(?i)OË", r#"["zoë"]"#),
        ("(", "[]"),
        ("b(?=o)", "cannot use"),
        (r"(b)o\1", "cannot use"),
        (r"7\Z", "cannot use"),
        ("((a{99}){99}){999}", "cannot use"),
    ] {
        let reply = client.call(&["JSON.GET", "k", &format!("$[?@ =~ {}]", json!(pattern))]);
        assert!(reply.contains(expected), "{pattern}: {reply}");
    }
}

#[test]
fn no_command_writes_with_a_malformed_pattern() {
    let node = in_memory(&[]);
    let mut client = node.client();
    let document = json!(["(", 1, true, [2]]);
    set(&mut client, &document);
    for filter in ["!(@ =~ '(')", "!match(@.no, '[a')", "@ || search(@, 'a)')", "!@[?@ =~ '(']", "!(@ =~ $[0])"] {
        let path = format!("$[?{filter}]");
        for command in COMMANDS {
            let reply = run(&mut client, command, &path, &json!(7));
            assert_eq!(client.run("JSON.GET k"), document.to_string(), "{command} {path}");
            assert!(!command.contains("DEL") || reply.contains("cannot use the regular expression"), "{reply}");
        }
    }
}

#[test]
fn repeated_selection_is_read_each_time_and_written_once() {
    let node = in_memory(&["--command-memory-bytes", "8mb", "--lua-time-limit", "60000"]);
    let mut client = node.client();
    set(&mut client, &json!([[[1]], 5]));
    for (command, expected) in [
        ("JSON.GET k $[1,-1]", "[5,5]"),
        ("JSON.GET k $[0,0][0][*,0:1]", "[1,1,1,1]"),
        ("JSON.GET k $..*..*", "[[1],1,1]"),
        ("JSON.NUMINCRBY k $[1,-1] 1", "[6]"),
        ("JSON.DEL k $[0,?count(@[0,0])==2]", "1"),
        ("JSON.GET k", "[6]"),
    ] {
        assert_eq!(client.run(command), expected, "{command}");
    }
    set(&mut client, &(0..60).fold(json!(1), |inner, _| json!([inner])));
    assert!(client.run(&format!("JSON.GET k ${}", "[0,0]".repeat(60))).contains("command-memory-bytes"));
}

fn random_path(rng: &mut fastrand::Rng, depth: u8) -> String {
    let pick =
        |rng: &mut fastrand::Rng, all: &'static str| rng.choice(all.split(' ').collect::<Vec<_>>()).unwrap_or_default();
    let mut path = String::new();
    for _ in 0..rng.u8(..3) {
        let [start, end, step] =
            [(); 3].map(|()| pick(rng, " 0 1 -1 4294967296 9223372036854775807 -9223372036854775808"));
        path += &match rng.u8(..if depth < 2 { 6 } else { 4 }) {
            0 | 1 => pick(rng, ".a ..a .* ..* .é ['\\ud800'] [*,*,0] ['']").to_owned(),
            2 => format!("[{start}]"),
            3 => format!("[{start}:{end}:{step}]"),
            _ => {
                let left = pick(rng, "@_ $_ !@_ length(@_) count($_) match(@_,@) search(@,$_)")
                    .replace('_', &random_path(rng, depth + 1));
                format!(
                    "[?{left} {} {}]",
                    pick(rng, "== < =~ in nin && ||"),
                    pick(rng, "@ $ 1e308 -0 [[]] '(' 'é*' null")
                )
            }
        };
    }
    path
}

#[test]
#[ignore = "long: needs an optimized server"]
fn mutated_paths_with_edge_values_leave_the_node_serving() {
    let node = in_memory(&[]);
    let mut client = node.client();
    for seed in seeds::range(8_000) {
        if seed % 8 == 0 {
            set(&mut client, &json!({"a": [i64::MAX, 1e308, "é(", [], {"a": [true, null]}], "": {}, "é": u64::MAX}));
        }
        let rng = &mut fastrand::Rng::with_seed(seed);
        let mut path = format!("${}", random_path(rng, 0));
        if rng.u8(..4) == 0 {
            path.remove(path.floor_char_boundary(rng.usize(..path.len())));
        }
        run(&mut client, COMMANDS[rng.usize(..COMMANDS.len())], &path, &json!([1]));
    }
    assert!(!node.log().contains("panicked"), "{}", node.log());
}

#[test]
fn match_takes_its_pattern_as_written() {
    let node = crate::support::in_memory(&[]);
    let mut client = node.client();
    client.run(r#"JSON.SET all $ ["a","ab","b"]"#);
    for (pattern, found) in [("(?x)a#note", r#"["a"]"#), ("a|ab", r#"["a","ab"]"#), ("a)(b", "[]")] {
        assert_eq!(client.call(&["JSON.GET", "all", &format!("$[?match(@,'{pattern}')]")]), found);
    }
}
