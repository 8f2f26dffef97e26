//! The examples print what the README says they print.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

use std::process::Command;

fn output(example: &str) -> String {
    let tests = std::env::current_exe().unwrap();
    let binary = tests.ancestors().map(|directory| directory.join("examples").join(example)).find(|it| it.exists());
    let run = Command::new(binary.expect("first: cargo build -p crdt --examples")).output().unwrap();
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    String::from_utf8(run.stdout).unwrap()
}

#[test]
fn examples_print_the_output_shown_in_the_readme() {
    let readme = include_str!("../../README.md");
    for example in ["cart", "inventory", "typing", "trip"] {
        let output = output(example);
        assert!(readme.contains(output.trim_end()), "the README does not have this output of {example}:\n{output}");
    }
}
