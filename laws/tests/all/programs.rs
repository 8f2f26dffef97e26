//! `dotted-laws` with programs: the tutorial's, misbehaving ones, and libraries from npm.

use std::path::Path;
use std::process::Command;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Runs `dotted-laws` in a directory, and returns its exit status and all its output.
fn laws(directory: impl AsRef<Path>, flags: &str, program: &[&str]) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dotted-laws"));
    let output = command.args(flags.split(' ')).arg("--").args(program).current_dir(directory).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[track_caller]
fn assert_says((status, output): (i32, String), wanted: i32, parts: &[&str]) {
    assert!(status == wanted && parts.iter().all(|part| output.contains(part)), "{status}: {output}");
}

/// Returns the code blocks of a language in a document.
fn blocks<'d>(document: &'d str, language: &str) -> Vec<&'d str> {
    document
        .split("```")
        .skip(1)
        .step_by(2)
        .filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'))
        .collect()
}

/// A shell script that answers as an empty counter, and runs `edit` in place of an answer to that.
fn script(edit: &str) -> String {
    format!(
        r#"while read -r line; do case "$line" in
            *hello*) echo '{{"result": {{"ops": ["apply"], "delivery": "causal"}}}}' ;;
            *edit*) {edit} ;;
            *) printf '\r\n{{"result": 0}}\r\n' ;;
        esac; done"#
    )
}

#[test]
fn misbehaving_program_is_reported_with_the_failing_step() {
    let check = |edit| laws(ROOT, "check --spec counter --timeout-ms 1500", &["sh", "-c", &script(edit)]);
    assert_says(
        check("echo oops >&2; exit 3"),
        2,
        &["ended (exit status: 3)", r#""op":"edit""#, "*   1 a: add 1", "oops"],
    );
    assert_says(check(":"), 2, &["has not answered", "does not flush", ": add "]);
    assert_says(check(r"printf 'debug \033[2J\n'"), 2, &[r"printed `debug \u{1b}[2J`", "*   1 a: add 1"]);
    assert_says(check(r#"echo '{"value": 1}'"#), 2, &["expected one line such as"]);
    assert_says(check(r#"echo '{"error": "no way"}'"#), 1, &["reports an error: \"no way\"", "*   1 a: add 1"]);
    assert_says(check(r#"echo '{"rejected": true}'"#), 2, &["nothing was checked"]);
    assert_says(laws(ROOT, "check --spec counter", &["sh", "-c", "exec cat /dev/zero"]), 2, &["longer than 16 MiB"]);
    assert_says(
        laws(ROOT, "check --spec list", &["sh", "-c", &script(":")]),
        2,
        &["the result of `read` is 0", "expected a sequence"],
    );
    assert_says(
        laws(ROOT, "check --spec counter --max-size 9", &["sh", "-c", &script(":")]),
        2,
        &["needs the operation `size`"],
    );
    assert_says(
        laws(ROOT, "check --spec add-wins-set", &["sh", "-c", &script(":").replace(": 0}", ": [1, 1]}")]),
        1,
        &["a reads [1,1], but a set has each element once"],
    );
    assert_says(laws(ROOT, "check --spec counter", &["no-such-program"]), 2, &["cannot start no-such-program"]);
    assert_says(laws(ROOT, "check --spec counter", &["true"]), 2, &["ended", "hello"]);
}

#[test]
fn failure_can_be_saved_replayed_and_rendered_as_html() {
    let (folder, ignores) = (tempfile::tempdir().unwrap(), script(r#"echo '{"result": "<script>"}'"#));
    let run = |flags: &str| laws(&folder, flags, &["sh", "-c", &ignores]);
    assert_says(run("check --spec counter --save saved.json"), 1, &["a reads 0, but should read 1"]);
    assert_says(run("replay saved.json --html page.html"), 1, &["a reads 0, but should read 1"]);
    let rejects = script(r#"echo '{"rejected": true}'"#);
    assert_says(laws(&folder, "replay saved.json", &["sh", "-c", &rejects]), 2, &["nothing was checked"]);
    assert_says(run(r#"check --commands [{"say":"<b>"}] --runs 20"#), 2, &["no edit changed any value"]);
    let page = std::fs::read_to_string(folder.path().join("page.html")).unwrap();
    assert!(page.contains("<th>a: add 1</th>") && !page.contains("http"));
    let saved = std::fs::read_to_string(folder.path().join("saved.json")).unwrap();
    let utf16 = format!("\u{feff}{saved}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let damaged = [
        ("[[0,", "[[3,", "replicas are 0 to 2"),
        ("counter", "x", "no specification"),
        ("\"add\"", "\"x\"", "step is invalid"),
        ("{", "", "not a saved failure"),
    ];
    let damaged = damaged.map(|(old, new, why)| (saved.replacen(old, new, 1).into_bytes(), 2, why));
    for (bytes, status, why) in damaged.into_iter().chain([(utf16, 1, "should read 1")]) {
        std::fs::write(folder.path().join("edited.json"), bytes).unwrap();
        assert_says(run("replay edited.json"), status, &[why]);
    }
}

#[test]
fn html_diagram_escapes_markup() {
    let row = laws::Row::new("<b>".to_owned(), Some(0), None, vec!["</td><script>".to_owned()]);
    let page = laws::Diagram::new("<i>".to_owned(), vec![row]).to_html();
    assert!(!page.contains("<b>") && !page.contains("<i>") && page.matches("<script>").count() == 1);
}

/// Returns a part of the tutorial: its program, the diagram of its failure, and the program after its fix.
fn tutorial(language: &str, part: usize) -> [String; 3] {
    let text = include_str!("../../TUTORIAL.md");
    let (program, fix) = (blocks(text, language)[0], blocks(text, "diff")[part]);
    let side = |sign| fix.lines().find_map(|line| line.strip_prefix(sign)).unwrap();
    [program.to_owned(), blocks(text, "text")[part].to_owned(), program.replace(side('-'), side('+'))]
}

#[test]
#[ignore = "long: builds a crate"]
fn the_rust_register_of_the_tutorial_shows_its_bug_and_passes_once_fixed() {
    let (folder, [program, drawn, fixed]) = (tempfile::tempdir().unwrap(), tutorial("rust", 0));
    let cargo = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO"));
        let output = command
            .args(arguments)
            .env("CARGO_TARGET_DIR", folder.path().join("target"))
            .current_dir(&folder)
            .output()
            .unwrap();
        (output.status.code().unwrap(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    let test = |program: &str| {
        std::fs::write(folder.path().join("tests/register.rs"), program).unwrap();
        cargo(&["test"])
    };
    assert_says(cargo(&["init", "--lib", "--name", "register", "--vcs", "none"]), 0, &[]);
    assert_says(cargo(&["add", "--dev", "laws", "--path", ROOT, "--no-default-features"]), 0, &[]);
    std::fs::create_dir(folder.path().join("tests")).unwrap();
    let failed = test(&program);
    let replay = failed.1.lines().find(|line| line.starts_with(".replay(")).unwrap_or_default().to_owned();
    assert_says(failed, 101, &[&drawn]);
    assert_says(test(&program.replace(".run()", &replay)), 101, &[&drawn]);
    for program in [fixed.replace(".run()", &replay), fixed] {
        assert_says(test(&program), 0, &["is_a_crdt ... ok"]);
    }
}

#[test]
#[ignore = "needs python3"]
fn the_python_set_of_the_tutorial_shows_its_bug_and_passes_once_fixed() {
    let (folder, [program, drawn, fixed]) = (tempfile::tempdir().unwrap(), tutorial("python", 1));
    let run = |program: &str, flags| {
        std::fs::write(folder.path().join("my_set.py"), program).unwrap();
        laws(&folder, flags, &["python3", "my_set.py"])
    };
    std::fs::copy(format!("{ROOT}/adapters/laws.py"), folder.path().join("laws.py")).unwrap();
    assert_says(run(&program, "check --spec add-wins-set --save failure.json --html failure.html"), 1, &[&drawn]);
    assert_says(run(&fixed, "replay failure.json"), 0, &["passed"]);
    assert_says(run(&fixed, "check --spec add-wins-set"), 0, &["passed: add-wins-set, 1000 schedules"]);
    assert_says(run(&fixed, "check --spec remove-wins-set"), 1, &["should read"]);
    // Tags keep their types on the way, and a saved failure keeps its bound.
    let tuples = fixed.replace(r#"f"{self.replica}:{self.count}""#, "self.replica, self.count");
    let sized = tuples.replace("    def read", "    def size(self): return len(self.added)\n    def read");
    assert_says(run(&sized, "check --spec add-wins-set --runs 50"), 0, &[]);
    assert_says(run(&sized, "check --spec add-wins-set --runs 24 --max-size 9"), 2, &["needs 25 runs"]);
    assert_says(
        run(&sized, "check --spec add-wins-set --runs 25 --max-size 9 --save size.json"),
        1,
        &["metadata grows"],
    );
    assert_says(run(&sized, "replay size.json"), 1, &["metadata grows"]);
}

/// Checks a register that orders its writes by the wall clock, and then with a hybrid clock in place of `NOW`.
fn assert_only_hybrid_clock_passes(interpreter: &[&str], program: &str, [wall, hybrid]: [&str; 2]) {
    let run = |time| {
        let program = program.replace("NOW", time);
        laws(format!("{ROOT}/adapters"), "check --spec lww-register --runs 50", &[interpreter, &[&program]].concat())
    };
    assert_says(run(wall), 1, &[" ms"]);
    assert_says(run(hybrid), 0, &["skewed clocks"]);
}

#[test]
#[ignore = "needs python3"]
fn python_adapter_sets_the_wall_clock() {
    let program = "from laws import serve
class Register:
    def __init__(self, replica): self.replica, self.last = replica, (0, 0, None)
    def set_wall_clock(self, time): self.wall = time
    def edit(self, command): self.last = (NOW, self.replica, command['write']); return self.last
    def apply(self, write): self.last = max(self.last, write)
    def read(self): return self.last[2]
serve(Register)";
    assert_only_hybrid_clock_passes(&["python3", "-Bc"], program, ["self.wall", "max(self.wall, self.last[0] + 1)"]);
}

#[test]
#[ignore = "needs node"]
fn javascript_adapter_sets_the_wall_clock() {
    let program = "import { serve } from './laws.mjs';
        serve(class {
            constructor(id) { this.id = id; this.last = [0, 0, null]; }
            set_wall_clock(time) { this.wall = time; }
            edit({ write }) { return (this.last = [NOW, this.id, write]); }
            apply(write) { if ((write[0] - this.last[0] || write[1] - this.last[1]) > 0) this.last = write; }
            read() { return this.last[2]; }
        });";
    let times = ["this.wall", "Math.max(this.wall, this.last[0] + 1)"];
    assert_only_hybrid_clock_passes(&["node", "--input-type=module", "-e"], program, times);
}

#[test]
#[ignore = "needs node"]
fn readme_javascript_counter_passes_and_its_mistakes_are_found() {
    let program = blocks(include_str!("../../README.md"), "js")[0];
    let run = |program: &str| {
        let words = ["node", "--input-type=module", "-e", program];
        laws(format!("{ROOT}/adapters"), "check --spec grow-only-counter --runs 50", &words)
    };
    let passed = blocks(include_str!("../../README.md"), "text")[1].replace("1000", "50");
    assert_says(run(program), 0, &[&passed]);
    let overwrites = program.replace("Math.max(total, this.totals[id] ?? 0)", "total");
    assert_says(run(&overwrites), 1, &["<- update of step"]);
    let causal =
        overwrites.replace("serve(Totals)", r#"serve(Totals, "causal", { replicas: 5, assumes: ["usual-values"] })"#);
    assert_says(run(&causal), 0, &["at most 5 replicas; each update arrives once, in causal order; the usual values."]);
}

#[test]
#[ignore = "needs node"]
fn javascript_adapter_joins_updates() {
    let run = |join: &str| {
        let program = format!(
            "import {{ serve }} from './laws.mjs';
            serve(class {{
                total = 0;
                edit({{ add }}) {{ this.apply(add); return add; }}
                apply(amount) {{ this.total += amount; }}
                join_updates(a, b) {{ return {join}; }}
                read() {{ return this.total; }}
            }}, 'exactly-once');"
        );
        let words = ["node", "--input-type=module", "-e", &program];
        laws(format!("{ROOT}/adapters"), "check --spec counter --runs 50", &words)
    };
    assert_says(run("a + b"), 0, &["joined updates", "each update arrives exactly once"]);
    assert_says(run("Math.max(a, b)"), 1, &["updates of steps", "joined"]);
}

#[test]
#[ignore = "needs python3"]
fn python_class_gets_eight_replicas_and_any_order_unless_it_states_less() {
    let run = |arguments: &str| {
        let program = format!(
            "from laws import serve
class Totals:
    def __init__(self, replica): self.replica, self.totals = replica, [0] * 4
    def edit(self, command): self.totals[self.replica] += command['add']; return self.replica, command['add']
    def apply(self, update): self.totals[update[0]] += update[1]
    def read(self): return sum(self.totals)
serve(Totals, {arguments})"
        );
        laws(format!("{ROOT}/adapters"), "check --spec counter --runs 60", &["python3", "-Bc", &program])
    };
    assert_says(run("replicas=4"), 1, &["a second time", "Assumptions"]);
    assert_says(run("'exactly-once'"), 2, &["IndexError"]);
    let narrowed = run("'exactly-once', replicas=4, assumes=['frequent-reads']");
    assert_says(
        narrowed,
        0,
        &["Assumed: at most 4 replicas; each update arrives exactly once; a read after each step."],
    );
}

#[test]
fn hello_without_assumptions_keeps_those_of_release_0_6_0() {
    // Its one command sets a flag, which is the whole state.
    let run = |flags: &str, hello: &str| {
        let program = format!(
            r#"while read -r line; do at=${{line#*'"replica":'}}; at=${{at%%,*}}; result=0; case "$line" in
                *hello*) result='{{"ops": ["apply"]{hello}}}' ;;
                *new*) eval "flag$at=0" ;;
                *edit* | *apply*) eval "flag$at=1" ;;
                *) eval "result=\$flag$at" ;;
            esac; echo "{{\"result\": $result}}"; done"#
        );
        laws(ROOT, &format!("check --commands [1] --runs 3{flags}"), &["sh", "-c", &program])
    };
    let released = r#", "delivery": "any-order""#;
    let all = "Assumed: at most 3 replicas; the usual values; a replica with gaps is idle; a read after each step.";
    assert_says(run("", released), 0, &[all]);
    assert_says(run(" --replicas 9 --wide-values", released), 0, &["Assumed: at most 9 replicas; a replica with gaps"]);
    assert_says(run("", r#", "assumes": []"#), 0, &["in any order and repeated", "Assumed: at most 8 replicas."]);
    assert_says(run("", r#", "assumes": ["luck"]"#), 2, &["unknown variant `luck`", "`usual-values`"]);
    assert_says(run("", r#", "assumes": [], "replicas": 2"#), 2, &["3 to 16 replicas"]);
}

#[test]
#[ignore = "needs python3, Chromium and playwright"]
fn html_diagram_steps_through_a_failure_in_a_browser() {
    let (folder, row) = (tempfile::tempdir().unwrap(), |at, from| {
        laws::Row::new("step".to_owned(), Some(at), from, vec!["1".to_owned(); 2])
    });
    let page = folder.path().join("page.html");
    std::fs::write(&page, laws::Diagram::new("wrong".to_owned(), vec![row(0, None), row(1, Some(0))]).to_html())
        .unwrap();
    assert!(Command::new("python3").arg(format!("{ROOT}/tests/page.py")).arg(page).status().unwrap().success());
}

#[test]
#[ignore = "needs pycrdt"]
fn pycrdt_diverges_as_documented() {
    let foreign = format!("{ROOT}/foreign");
    assert!(
        Command::new("python3").args(["pycrdt_map.py", "finding"]).current_dir(&foreign).status().unwrap().success()
    );
    assert_says(laws(&foreign, "check --spec lww-map", &["python3", "pycrdt_map.py"]), 1, &["replicas diverge"]);
}

/// Runs each row of the table in FINDINGS.md that names a program, and the findings without the harness.
#[test]
#[ignore = "findings: needs npm"]
fn libraries_from_npm_behave_as_documented() {
    let foreign = format!("{ROOT}/foreign");
    let succeeds = |line: &str| Command::new("sh").args(["-c", line]).current_dir(&foreign).status().unwrap().success();
    assert!(succeeds("npm install --silent --no-audit --no-fund --no-package-lock && node findings.mjs"));
    let rows = include_str!("../../FINDINGS.md")
        .lines()
        .map(|line| line.split('|').map(|cell| cell.trim_matches([' ', '`'])).collect::<Vec<_>>());
    let rows: Vec<_> = rows.filter(|cells| cells.get(2).is_some_and(|program| program.contains(".mjs "))).collect();
    assert!(rows.len() > 10);
    for row in rows {
        let program: Vec<&str> = ["node"].into_iter().chain(row[2].split(' ')).collect();
        let status = i32::from(!row[4].starts_with("passes"));
        assert_says(laws(&foreign, &format!("check --runs 250 --spec {}", row[3]), &program), status, &[]);
    }
}
