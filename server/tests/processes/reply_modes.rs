//! DOT.MODE: contexts and siblings beside plain replies.

use crate::support::{Client, Process};

/// Sends inline commands, and returns all that is on the wire before the reply to a `PING` behind them.
fn wire(client: &mut Client, commands: &str) -> String {
    client.send(format!("{commands}\r\nPING\r\n").as_bytes());
    std::iter::repeat_with(|| client.receive_raw()).take_while(|reply| reply != "+PONG\r\n").collect()
}

/// The context, without which it is known what was said.
fn without_token(said: &str) -> String {
    let lines = said.split("\r\n").map(|line| if line.len() > 12 { "TOKEN" } else { line });
    lines.collect::<Vec<_>>().join(" ")
}

#[test]
fn push_and_attr_modes_add_context_and_sibling_count_to_plain_replies() {
    let data = tempfile::tempdir().expect("a directory");
    let node = Process::serve(data.path(), &[]);
    let mut plain = node.client();
    assert_eq!(plain.run("DOT.MODE"), "OFF");
    assert_eq!(plain.run("DOT.MODE PUSH"), "ERR DOT.MODE PUSH needs RESP3: send HELLO 3 first");
    assert_eq!(plain.run("DOT.MODE LOUD"), "ERR DOT.MODE takes OFF, PUSH, ATTR or STRICT");
    plain.run("DOT.SET cart - milk");
    plain.run("DOT.SET cart - bread");
    let mut client = node.client();
    wire(&mut client, "HELLO 3");
    assert_eq!(wire(&mut client, "DOT.MODE PUSH"), "+OK\r\n");
    let got = wire(&mut client, "GET cart");
    let length = got.split("\r\n").nth(5).expect("a token").to_owned();
    assert_eq!(without_token(&got), format!(">4 $6 causal $4 cart {length} TOKEN :2 $5 bread "));
    assert!(wire(&mut client, "SET cart eggs").contains(":1\r\n+OK"), "it replaced what its coordinator saw");
    assert_eq!(without_token(&wire(&mut client, "GET nothing")), ">4 $6 causal $7 nothing _ :0 _ ");
    assert_eq!(wire(&mut client, "SADD set a"), ":1\r\n");
    let token = wire(&mut client, "GET cart").split("\r\n").nth(6).expect("a token").to_owned();
    assert!(plain.run(&format!("DOT.SET cart {token} tea")).ends_with("\n1"), "the token is one like any other");
    wire(&mut client, "DOT.MODE ATTR");
    assert!(without_token(&wire(&mut client, "GET cart")).starts_with("|1 $6 causal *3 $4 cart $"));
    assert_eq!(wire(&mut client, "GET nothing"), "_\r\n");
    wire(&mut client, "RESET");
    assert_eq!(wire(&mut client, "GET cart"), "$3\r\ntea\r\n");
}

#[test]
fn strict_mode_refuses_to_read_a_key_with_siblings() {
    let data = tempfile::tempdir().expect("a directory");
    let node = Process::serve(data.path(), &[]);
    let mut client = node.client();
    client.run("DOT.SET cart - milk");
    client.run("DOT.SET cart - bread");
    client.run("DOT.MODE STRICT");
    let refused = client.run("GET cart");
    let token = refused.strip_prefix("SIBLINGS 2 ").unwrap_or_else(|| panic!("{refused}")).to_owned();
    for read in
        ["STRLEN cart", "GETBIT cart 7", "MGET nothing cart", "APPEND cart x", "SETRANGE cart 1 x", "SETBIT cart 1 1"]
    {
        assert!(client.run(read).starts_with("SIBLINGS 2 "), "{read}");
    }
    assert!(client.run(&format!("DOT.SET cart {token} both")).ends_with("\n1"));
    assert_eq!(client.run("GET cart"), "both");
    assert_eq!(client.run("SET cart x"), "OK");
    assert_eq!(client.run("GET nothing"), "(nil)");
    assert_eq!(client.run("SADD set a"), "1");
    assert_eq!(client.run("GET set"), "WRONGTYPE Operation against a key holding the wrong kind of value");
}

/// In RESP2 a push frame looks like a reply, and would shift every later reply by one.
#[test]
fn push_mode_is_silent_with_reply_off_and_ends_with_resp2() {
    let data = tempfile::tempdir().expect("a directory");
    let node = Process::serve(data.path(), &[]);
    let mut client = node.client();
    wire(&mut client, "HELLO 3");
    wire(&mut client, "DOT.MODE PUSH");
    assert_eq!(wire(&mut client, "CLIENT REPLY OFF\r\nSET k v\r\nCLIENT REPLY ON"), "+OK\r\n");
    wire(&mut client, "HELLO 2");
    assert_eq!(wire(&mut client, "SET k v\r\nDOT.MODE"), "+OK\r\n$3\r\nOFF\r\n");
}
