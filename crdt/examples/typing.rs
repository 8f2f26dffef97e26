//! Collaborative editing of one text by two processes.
//!
//! ```console
//! $ cargo run -p crdt --example typing -- listen 127.0.0.1:7171 ann
//! $ cargo run -p crdt --example typing -- connect 127.0.0.1:7171 bob      # in another terminal
//! ```
//!
//! Each process accepts `insert 0 Hello`, `remove 0..2`, `undo`, `show`, `offline`, `online` and `quit`. Without arguments, the
//! example starts both processes and has them type concurrently at the same position.
//!
//! Each keeps its text in the directory that it is given, and they sync through a `SyncSession` over TCP.

use std::error::Error;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use crdt::prelude::*;

type Outcome<T> = Result<T, Box<dyn Error>>;

enum News {
    Typed(String),
    Received(Vec<u8>),
    Closed,
}

/// Reads on a thread of its own, so that two peers that both write much do not block each other.
fn listen_to(mut socket: TcpStream, news: &Sender<News>) {
    let mut buffer = vec![0; 64 * 1024];
    while let Ok(count @ 1..) = socket.read(&mut buffer) {
        if news.send(News::Received(buffer[..count].to_vec())).is_err() {
            return;
        }
    }
    let _ = news.send(News::Closed);
}

fn range(text: &str) -> Option<std::ops::Range<usize>> {
    let (from, to) = text.split_once("..")?;
    Some(from.parse().ok()?..to.parse().ok()?)
}

/// Runs one of the two editors.
fn edit(directory: &str, mut socket: TcpStream) -> Outcome<()> {
    let (sender, news) = channel();
    let (from_socket, from_keyboard) = (socket.try_clone()?, sender.clone());
    thread::spawn(move || listen_to(from_socket, &sender));
    thread::spawn(move || {
        let mut lines = std::io::stdin().lines().map_while(Result::ok);
        lines.try_for_each(|line| from_keyboard.send(News::Typed(line)))
    });

    let (mut text, mut session) = (Durable::<Text>::open(directory)?, SyncSession::new());
    let name = Path::new(directory).file_name().unwrap_or_default().display();
    let (mut is_online, mut received) = (true, Vec::new());
    socket.write_all(&session.poll(&mut text)?)?;
    for event in news {
        match event {
            News::Closed => break,
            News::Received(bytes) => received.extend(bytes),
            News::Typed(line) => {
                let (command, rest) = line.split_once(' ').unwrap_or((&line, ""));
                let done = match (command, rest.split_once(' ')) {
                    ("insert", Some((at, new))) => at.parse().ok().map(|at| text.edit(|text| text.insert(at, new))),
                    ("remove", None) => range(rest).map(|range| text.edit(|text| text.remove(range))),
                    ("undo", None) => Some(text.undo().map(drop)),
                    ("show", None) => Some(Ok(())),
                    ("offline" | "online", None) => {
                        is_online = command == "online";
                        Some(Ok(()))
                    }
                    ("quit", None) => break,
                    _ => None,
                };
                match done {
                    Some(Ok(())) => {}
                    Some(Err(why)) => eprintln!("{name}: {why}"),
                    None => {
                        eprintln!("{name}: insert INDEX TEXT, remove FROM..TO, undo, show, offline, online or quit")
                    }
                }
                println!("{name}: {}", *text);
            }
        }
        if is_online {
            session.receive(&mut text, &std::mem::take(&mut received))?;
            socket.write_all(&session.poll(&mut text)?)?;
        }
    }
    Ok(())
}

/// A child editor process, driven through its standard input and output.
struct Editor {
    process: Child,
    keyboard: ChildStdin,
    screen: BufReader<ChildStdout>,
}

impl Editor {
    fn start(arguments: &[&str]) -> Outcome<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        let mut process = command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let keyboard = process.stdin.take().ok_or("the child has no stdin")?;
        let screen = BufReader::new(process.stdout.take().ok_or("the child has no stdout")?);
        Ok(Self { process, keyboard, screen })
    }

    fn read(&mut self) -> Outcome<String> {
        let mut line = String::new();
        self.screen.read_line(&mut line)?;
        Ok(line.trim_end().to_owned())
    }

    /// Types a line and returns the editor's reply.
    fn types(&mut self, line: &str) -> Outcome<String> {
        writeln!(self.keyboard, "{line}")?;
        self.read()
    }

    /// Waits until the editor shows all these words.
    fn waits_for(&mut self, words: &[&str]) -> Outcome<String> {
        let until = Instant::now() + Duration::from_secs(20);
        loop {
            let shown = self.types("show")?;
            if words.iter().all(|word| shown.contains(word)) {
                return Ok(shown);
            }
            if Instant::now() > until {
                return Err(format!("{shown:?} does not get {words:?}").into());
            }
            thread::sleep(Duration::from_millis(5));
        }
    }
}

fn demonstrate() -> Outcome<()> {
    let home = tempfile::tempdir()?;
    let [of_ann, of_bob] = ["ann", "bob"].map(|name| home.path().join(name).display().to_string());
    let mut ann = Editor::start(&["listen", "127.0.0.1:0", &of_ann])?;
    let address = ann.read()?.rsplit(' ').next().ok_or("the child printed no address")?.to_owned();
    let mut bob = Editor::start(&["connect", &address, &of_bob])?;

    println!("{}", ann.types("insert 0 The fox jumps.")?);
    println!("{}", bob.waits_for(&["The fox jumps."])?);

    println!("-- both go offline, and type at the same spot --");
    ann.types("offline")?;
    bob.types("offline")?;
    for (at, letter) in "quick ".chars().enumerate() {
        ann.types(&format!("insert {} {letter}", 4 + at))?;
    }
    for (at, letter) in "brown ".chars().enumerate() {
        bob.types(&format!("insert {} {letter}", 4 + at))?;
    }
    println!("{}", ann.types("show")?);
    println!("{}", bob.types("remove 13..19")?);

    println!("-- online again --");
    ann.types("online")?;
    bob.types("online")?;
    // Their random actors decide which word comes first.
    let merged = ann.waits_for(&["quick ", "brown ", "fox."])?;
    bob.waits_for(&[merged.trim_start_matches("ann: ")])?;
    println!("ann and bob agree, and neither \"quick\" nor \"brown\" is split");
    writeln!(ann.keyboard, "quit")?;
    ann.process.wait()?;
    bob.process.wait()?;
    Ok(())
}

fn main() -> Outcome<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => demonstrate(),
        ["listen", address, name] => {
            let listener = TcpListener::bind(address)?;
            println!("{name} listens on {}", listener.local_addr()?);
            edit(name, listener.accept()?.0)
        }
        ["connect", address, name] => edit(name, TcpStream::connect(address)?),
        _ => Err("usage: typing [listen ADDRESS DIRECTORY | connect ADDRESS DIRECTORY]".into()),
    }
}
