//! Running out of file descriptors ends no node.
#![cfg(target_os = "linux")]

use std::process::Command;
use std::time::Duration;

use crate::device_sync::{HTTP, connect, url};
use crate::support::{Process, dotted_path};

#[test]
#[ignore = "long: needs an optimized server"]
fn devices_leave_files_for_the_storage_and_the_backend() {
    let data = tempfile::tempdir().unwrap();
    let mut command = Command::new("sh");
    command
        .args([
            "-c",
            "ulimit -n 256; exec \"$@\"",
            "sh",
            dotted_path(),
            "serve",
            "--listen",
            "127.0.0.1:0",
            "--workers",
            "1",
            "--data",
        ])
        .arg(data.path())
        .args(HTTP);
    let node = Process::run(command).unwrap();
    let address = url(&node);
    let devices: Vec<_> = (0..300).filter_map(|_| connect(&address, None, None).ok()).collect();
    assert!((100..128).contains(&devices.len()), "{}", devices.len());
    assert_eq!(node.client().run("SET k v"), "OK");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn storage_waits_for_a_file_and_loses_nothing() {
    let data = tempfile::tempdir().unwrap();
    let flags = ["--workers", "1", "--cache-bytes", "4mb", "--timeout-ms", "30000"];
    let mut node = Process::serve(data.path(), &flags);
    let mut client = node.client();
    let value = "v".repeat(200_000);
    client.run("PING");
    node.limit_files(Some(3));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            node.until_logged("waits until it can open a file");
            // Each further descriptor lets a checkpoint get one step further.
            for files in 10..60 {
                node.limit_files(Some(files));
                std::thread::sleep(Duration::from_millis(120));
            }
            node.limit_files(None);
        });
        for key in 0..100 {
            client.until(&format!("SET {key} {value}"), |reply| reply == "OK");
        }
    });
    node.terminate();
    assert!(node.wait().success(), "{}", node.log());
    let node = Process::serve(data.path(), &flags);
    assert!((0..100).all(|key| node.client().run(&format!("GET {key}")) == value));
    assert_eq!(node.client().info("unacknowledged_losses"), "0");
}
