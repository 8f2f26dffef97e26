//! `dotted restore` over existing keys.

use crate::support::{dotted, in_memory, stdout_of};

#[test]
fn matching_restores_the_missing_keys_and_with_replace_the_changed_ones() {
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join("backup").display().to_string();
    let node = in_memory(&[]);
    let mut client = node.client();
    for number in 0..600 {
        client.run_pipeline(&[&format!("RPUSH list:{number} a b"), &format!("EXPIRE list:{number} 1000")]);
    }
    client.run_all("SET other 1; DOT.BUCKET SET b R 1; SELECT 2; XADD list:stream 1-1 f v");
    stdout_of(&dotted(&["backup", &file, "--node", &node.address]));
    client.run_all("FLUSHDB; SELECT 0; DEL list:1 list:599 other; RPUSH list:2 c; DOT.BUCKET DEL b");

    let restore = |more: &[&str]| stdout_of(&dotted(&[&["restore", &file, "--node", &node.address], more].concat()));
    assert!(restore(&["--matching", "list:*"]).starts_with("3 keys restored; 598 already existed"));
    assert_eq!(client.run_pipeline(&["LRANGE list:599 0 -1", "LRANGE list:2 0 -1"]), ["a\nb", "a\nb\nc"]);
    assert_eq!(client.run_pipeline(&["EXISTS other", "DOT.BUCKET LIST", "PERSIST list:1"]), ["0", "", "1"]);

    assert_eq!(
        restore(&["--matching", "list:*", "--replace"]),
        "601 keys restored; 601 existing keys were overwritten\n"
    );
    for number in 0..600 {
        assert_eq!(client.run(&format!("LRANGE list:{number} 0 -1")), "a\nb");
    }
    assert_eq!(client.run_all("SELECT 2; XLEN list:stream"), "OK; 1");
    assert_eq!(restore(&["--matching", "nothing"]), "0 keys restored\n");
}
