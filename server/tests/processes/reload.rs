//! The ACL file as editors save it, SIGHUP, and text that must not forge a log line.

use crate::support::{Process, dotted, error_of, in_memory};
use crate::test_ca::Authority;

const NO_PASSWORD_WARNING: &str = "leaves the user default without a password";

#[test]
#[ignore = "long: needs an optimized server"]
fn acl_file_accepts_any_line_ending_and_warns_of_a_passwordless_default_user() {
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join("users.acl");
    let start = |text: &str| {
        std::fs::write(&file, text).unwrap();
        in_memory(&["--aclfile", file.to_str().unwrap()])
    };
    for text in ["# users\ruser default on >secret ~* &* +@all\r", "\u{feff}user default on >secret ~* &* +@all\r\n"] {
        let node = start(text);
        let mut client = node.client();
        assert_eq!([client.run("PING"), client.run("AUTH secret")], ["NOAUTH Authentication required.", "OK"]);
        assert!(!node.log().contains(NO_PASSWORD_WARNING));
        std::fs::write(&file, "").unwrap();
        node.signal("HUP");
        node.until_logged("would let clients in without a password");
        assert_eq!(node.client().run("PING"), "NOAUTH Authentication required.");
        assert_eq!(client.run("ACL LOAD"), "OK");
        node.until_logged(NO_PASSWORD_WARNING);
    }
    for text in ["", "user ann on >secret +@all\n", "user default on nopass +@all\n"] {
        assert!(start(text).log().contains(NO_PASSWORD_WARNING), "{text}");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn sighup_reloads_users_and_certificates_and_keeps_them_if_the_files_are_wrong() {
    let data = tempfile::tempdir().unwrap();
    let (file, authority) = (data.path().join("users.acl"), Authority::new(data.path()));
    std::fs::write(&file, "user ann on >old +@all\n").unwrap();
    authority.certify("server", "old.example");
    let [cert, key, ca] = ["server.pem", "server.key", "ca.pem"].map(|name| authority.path(name));
    let tls = ["--tls-listen", "127.0.0.1:0", "--tls-cert", &cert, "--tls-key", &key];
    let node = in_memory(&[&tls[..], &["--aclfile", file.to_str().unwrap(), "--requirepass", "sesame"]].concat());
    let mut ann = node.client();
    assert_eq!(ann.run("AUTH ann old"), "OK");
    let address = format!("rediss://{}", ann.info("tls_address"));
    let status = ["status", "--node", &address, "--password", "sesame", "--tls-ca", &ca, "--tls-name", "new.example"];

    std::fs::write(&file, "user ann on >new +@all\n").unwrap();
    authority.certify("server", "new.example");
    node.signal("HUP");
    node.until_logged("SIGHUP: reloaded the ACL file");
    assert!(ann.is_closed());
    assert!(dotted(&status).status.success());

    std::fs::write(&file, "user default on nopass +@all\n").unwrap();
    std::fs::write(&cert, "").unwrap();
    node.signal("HUP");
    node.until_logged("SIGHUP: keeping the current users");
    assert_eq!(node.client().run("PING"), "NOAUTH Authentication required.");
    assert_eq!(node.client().run("AUTH ann new"), "OK");
    assert!(dotted(&status).status.success());
}

#[test]
#[ignore = "long: needs an optimized server"]
fn newline_in_a_name_or_path_cannot_forge_a_log_line() {
    let (data, forged) = (tempfile::tempdir().unwrap(), "a\nERROR forged");
    let has_no_forged_line =
        |log: &str| log.contains("forged") && !log.lines().any(|line| line.starts_with("ERROR forged"));
    let why = Process::try_serve(data.path(), &["--name", forged]).err().expect("it is refused");
    assert!(why.contains("control characters") && has_no_forged_line(&why), "{why}");
    let why = error_of(&dotted(&["restore", forged]));
    assert!(has_no_forged_line(&why), "{why}");

    let file = data.path().join(forged);
    std::fs::write(&file, "").unwrap();
    let node = in_memory(&["--name", "a", "--aclfile", file.to_str().unwrap()]);
    assert!(has_no_forged_line(&node.log()), "{}", node.log());
    assert!(node.client().call(&["DOT.LAYOUT", "STAGE", "a", "ZONE", forged]).contains("control characters"));
}
