//! One node of three whose syncs hang.

use crate::support::{Process, compile_library, dotted, error_of};

const LIBRARY: &str = r#"
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
int fdatasync(int file) {
    while (access(getenv("HANG_FILE"), F_OK) == 0) usleep(10000);
    return syscall(SYS_fdatasync, file);
}
"#;

#[test]
#[ignore = "needs Linux and cc"]
fn node_with_a_hanging_disk_steps_aside_and_returns() {
    let data = tempfile::tempdir().unwrap();
    let library = compile_library(LIBRARY, data.path());
    let hang = data.path().join("hang").display().to_string();
    let a = Process::serve(&data.path().join("a"), &[]);
    let _b = Process::serve(&data.path().join("b"), &["--join", &a.peer_address()]);
    let flags = ["--name", "c", "--join", &a.peer_address()];
    let c = Process::try_serve_with(&data.path().join("c"), &flags, &[("LD_PRELOAD", &library), ("HANG_FILE", &hang)])
        .unwrap();
    let mut client = a.client();
    client.until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == 3);

    std::fs::write(&hang, "").unwrap();
    for n in 0..30 {
        assert_eq!(client.run(&format!("INCR k{n}")), "1");
        assert_eq!(client.run(&format!("SET k{n} 2 NX")), "(nil)");
    }
    a.until_logged("the disk of c is slow, so other owners coordinate");
    assert!(error_of(&dotted(&["status", "--node", &a.address])).contains("the disk of c is slow"));
    assert!(c.client().info("disk_problems").contains("the disk of c is slow"));

    std::fs::remove_file(&hang).unwrap();
    a.until_logged("the disk of c has recovered");
    for n in 0..30 {
        assert_eq!(c.client().run(&format!("INCR k{n}")), "2");
    }
}
