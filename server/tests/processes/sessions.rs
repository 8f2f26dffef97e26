//! Sessions on three real processes: what a connection has seen, another one that was given its text is never answered
//! without.

use crate::support::three_nodes;

#[test]
#[ignore = "long: needs an optimized server"]
fn session_token_works_on_another_node_and_gets_behind_instead_of_stale_data() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, c] = three_nodes(data.path());
    let (mut at_a, mut at_b) = (a.client(), b.client());
    assert_eq!(at_a.run("SET cart empty"), "OK");

    // The token is of one connection; another one goes on with it.
    assert!(!at_a.run("DOT.SESSION").starts_with("ERR"));
    at_a.run("DOT.FAULT CUT a");
    assert_eq!(at_a.run("SET cart milk"), "OK");
    assert_eq!(at_a.run("SADD tags x"), "1");
    let token = at_a.run("DOT.SESSION");

    assert_eq!(at_b.run("GET cart"), "empty", "without a session it is not known");
    assert_eq!(at_b.run(&format!("DOT.SESSION {token}")), token);
    let refused = at_b.run("DOT.WITH TIMEOUT 300 GET cart");
    // Both writes are in one partition, and a third event is the retraction of the old value.
    assert!(
        [2, 3].iter().any(|n| refused.starts_with(&format!("BEHIND this session has seen {n} events"))),
        "{refused}"
    );
    let refused = at_b.run("DOT.WITH TIMEOUT 300 APPEND cart !");
    assert!(refused.starts_with("BEHIND"), "{refused}");
    assert_eq!(at_b.run("DOT.SESSION OFF"), "OK");
    assert_eq!(at_b.run("GET cart"), "empty");
    assert_eq!(at_b.run(&format!("DOT.SESSION {token}")), token);

    assert_eq!(at_b.run("DOT.FAULT HEAL"), "OK");
    at_b.until("DOT.WITH TIMEOUT 300 GET cart", |shown| shown == "milk");
    assert_eq!(at_b.run("SMEMBERS tags"), "x");
    assert_eq!(at_b.run("APPEND cart !"), "5");
    let mut at_c = c.client();
    let later = at_b.run("DOT.SESSION");
    assert_eq!(at_c.run(&format!("DOT.SESSION {later}")), later);
    assert_eq!(at_c.run("GET cart"), "milk!");
    assert_eq!(at_c.run("MULTI"), "OK");
    assert_eq!(at_c.run("APPEND cart !"), "QUEUED");
    assert_eq!(at_c.run("EXEC"), "6");
    assert_ne!(at_c.run("DOT.SESSION"), later);

    let refused = at_c.run("DOT.SESSION AQAAAAAA");
    assert!(refused.starts_with("BADCONTEXT"), "{refused}");
    assert_eq!(at_c.run("RESET"), "RESET");
    assert_eq!(at_c.run("DOT.WITH MONOTONIC GET cart"), "milk!!");

    // Without a command it is for the connection, even if it is a single word.
    assert_eq!(at_c.run("DOT.WITH STRICT"), "OK");
    assert!(at_c.run("DOT.WITH RECEIPT").starts_with("ERR RECEIPT applies to a single command"));
    at_a.run("DOT.FAULT CUT c");
    assert!(at_c.run("DOT.WITH TIMEOUT 300 SET cart x").starts_with("NOQUORUM"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn read_repair_does_not_expose_a_later_write_of_the_same_pipeline() {
    let data = tempfile::tempdir().expect("a directory");
    let nodes = crate::support::three_nodes(data.path());
    let mut client = nodes[0].client();
    assert_eq!(client.run_all("DOT.WITH W 1 R 2 TIMEOUT 100; DOT.FAULT DROP 20"), "OK; OK");
    let mut answered = 0;
    for key in 0..300 {
        // The script writes a key that it has not declared.
        let late = if key % 2 == 0 { "SET" } else { "EVAL \"redis.call('set', '{' .. KEYS[1] .. '}', ARGV[1])\" 1" };
        let name = if key % 2 == 0 { format!("{{k{key}}}") } else { format!("k{key}") };
        client.send(format!("SET {{k{key}}} early\r\nGET {{k{key}}}\r\n{late} {name} late\r\n").as_bytes());
        let [_, read, _] = [(); 3].map(|()| client.receive_text());
        assert_ne!(read, "late");
        answered += usize::from(read == "early");
    }
    assert!(answered > 60, "{answered}");
}
