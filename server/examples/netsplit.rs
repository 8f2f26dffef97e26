//! Three processes each embed a node, and edit one to-do list through a netsplit: `cargo run -p server --example netsplit`.
//!
//! The first process starts the three, and tells them on their standard input what to do.

use std::error::Error;
use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use crdt::prelude::*;
use server::Node;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Task {
    title: MvRegister<String>,
    done: EwFlag,
    unknown: Unknown,
}

type Todos = Map<String, Task>;

fn describe(todos: &Todos) -> String {
    let task = |(_, task): (_, &Task)| {
        let mut titles: Vec<&str> = task.title.values().map(String::as_str).collect();
        titles.sort_unstable();
        format!("[{}] {}", if task.done.is_enabled() { 'x' } else { ' ' }, titles.join(" or "))
    };
    todos.iter().map(task).collect::<Vec<_>>().join(", ")
}

/// Runs a node until its standard input ends. It answers each command with one line.
fn serve(name: &str, data: &str, peer: Option<&String>) -> Outcome {
    let builder = Node::builder().name(name).data(data).faults();
    let node = peer.into_iter().fold(builder, |builder, peer| builder.join(peer)).start()?;
    let todos = node.open::<Todos>("todo:ann")?;
    let events = todos.subscribe();
    println!("{}", node.peer_address());
    for line in std::io::stdin().lines() {
        match line?.split_once(' ').ok_or("a command has an argument")? {
            ("title", title) => todos.edit(|todos| todos.at("shop").title().set(title))?,
            ("tick", key) => todos.edit(|todos| todos.at(key).done().enable())?,
            ("isolate", is_isolated) => node.set_isolated(is_isolated.parse()?),
            ("await", text) => {
                while !todos.read(describe).contains(text) {
                    events.recv_timeout(Duration::from_secs(60))?;
                }
            }
            (other, _) => return Err(format!("there is no command {other}").into()),
        }
        println!("{}", todos.read(describe));
    }
    Ok(())
}

struct Process {
    name: &'static str,
    child: Child,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Process {
    /// Starts a node, and returns it with its peer address.
    fn start(name: &'static str, home: &Path, peer: Option<&str>) -> Outcome<(Self, String)> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(name).arg(home.join(name)).args(peer).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let mut answers = BufReader::new(child.stdout.take().ok_or("no output")?).lines();
        let address = answers.next().ok_or("the node has not started")??;
        Ok((Self { name, child, answers }, address))
    }

    fn ask(&mut self, command: &str) -> Outcome<String> {
        writeln!(self.child.stdin.as_mut().ok_or("no input")?, "{command}")?;
        Ok(format!("{}: {}", self.name, self.answers.next().ok_or("the node has ended")??))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.child.wait();
    }
}

fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [name, data, peer @ ..] = &arguments[..] {
        return serve(name, data, peer.first());
    }
    let home = tempfile::tempdir()?;
    let (mut a, peer) = Process::start("a", home.path(), None)?;
    let (mut b, _) = Process::start("b", home.path(), Some(&peer))?;
    let (mut c, _) = Process::start("c", home.path(), Some(&peer))?;
    a.ask("title buy milk")?;
    for node in [&mut a, &mut b, &mut c] {
        println!("{}", node.ask("await buy milk")?);
    }
    println!("-- c is cut off --");
    c.ask("isolate true")?;
    a.ask("title buy oat milk")?;
    c.ask("title buy milk and eggs")?;
    println!("{}\n{}", b.ask("await oat")?, c.ask("tick shop")?);
    println!("-- it heals --");
    c.ask("isolate false")?;
    for node in [&mut a, &mut b, &mut c] {
        println!("{}", node.ask("await [x] buy milk and eggs or buy oat milk")?);
    }
    Ok(())
}
