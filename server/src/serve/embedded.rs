//! [`Embedded`], a node inside an application, and its [`Builder`].

use std::net::SocketAddr;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use clap::{Args as _, FromArgMatches as _};
use client::{Client, Options};
use replica::View;
use tempfile::TempDir;

use crate::base::config::ServeOptions;
use crate::base::error::Error;
use crate::base::net::address::Place;
use crate::cluster::faults;
use crate::cluster::peer::fault::Faults;
use crate::pipeline::Host;
use crate::serve::node::{Node, Running};

/// The directory, inside the data directory, with the application's copies of documents.
const COPIES: &str = "documents";
/// The longest waits for the other members: at the start, and before a netsplit is injected.
const START_WAIT: Duration = Duration::from_secs(3);
const ISOLATION_WAIT: Duration = Duration::from_secs(30);

fn wait_for_members(node: &Host, limit: Duration) {
    // A node that is still joining knows only itself.
    let (began, least) = (Instant::now(), 1 + usize::from(node.options.join.is_some()));
    let is_whole =
        |view: &View| view.alive.len() >= least && view.members.current().all(|(it, _)| view.alive.contains(it));
    while !is_whole(&node.view()) && began.elapsed() < limit {
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// The settings of an [`Embedded`] node. It starts in memory, on free ports of 127.0.0.1, and as a cluster of its own.
#[derive(Debug)]
#[must_use = "no node runs before `start`"]
pub struct Builder(Result<ServeOptions, Error>);

impl Node {
    /// Returns the builder of a node that runs inside this process.
    ///
    /// ```
    /// use crdt::prelude::*;
    /// use server::Node;
    ///
    /// let first = Node::builder().name("a").start()?;
    /// let second = Node::builder().name("b").join(first.peer_address()).start()?;
    /// let (here, there) = (first.open::<Counter>("visits")?, second.open::<Counter>("visits")?);
    /// let events = there.subscribe();
    /// here.edit(|visits| visits.add(1))?;
    /// while there.read(Counter::value) != 1 {
    ///     events.recv()?;
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn builder() -> Builder {
        let defaults = ServeOptions::augment_args(clap::Command::new("")).try_get_matches_from([""]);
        let defaults = defaults.and_then(|it| ServeOptions::from_arg_matches(&it));
        let builder = Builder(defaults.map_err(|why| Error::Setting("the environment".to_owned(), why.to_string())));
        builder.configure(|options| (options.in_memory, options.listen) = (true, ([127, 0, 0, 1], 0).into()))
    }
}

impl Builder {
    /// Changes any setting of `dotted serve`.
    pub fn configure(mut self, change: impl FnOnce(&mut ServeOptions)) -> Self {
        self.0.iter_mut().next().map(change);
        self
    }

    /// Sets the name by which commands and logs refer to the node.
    pub fn name(self, name: impl Into<String>) -> Self {
        self.configure(|options| options.name = Some(name.into()))
    }

    /// Keeps the node's data and the application's documents in a directory.
    pub fn data(self, directory: impl Into<PathBuf>) -> Self {
        self.configure(|options| (options.in_memory, options.data) = (false, directory.into()))
    }

    /// Listens for Redis clients at an address, and for other nodes 10,000 ports above it.
    pub fn listen(self, address: impl Into<SocketAddr>) -> Self {
        self.configure(|options| options.listen = address.into())
    }

    /// Serves HTTP at an address: the web page, metrics, and the endpoint for devices.
    pub fn http(self, address: impl Into<SocketAddr>) -> Self {
        self.configure(|options| options.http = Some(address.into()))
    }

    /// Allows [`Embedded::set_isolated`] and `DOT.FAULT`, for tests and demos.
    pub fn faults(self) -> Self {
        self.configure(|options| options.faults = true)
    }

    /// Joins the cluster of the node with this peer address, `HOST:PORT`. Call it again to name more nodes.
    pub fn join(self, peer: impl fmt::Display) -> Self {
        match Place::with_port(&peer.to_string()) {
            Ok(place) => self.configure(|options| {
                options.join.get_or_insert_with(|| place.clone());
                options.seeds.0.push(place);
            }),
            Err(why) => Self(Err(Error::Setting(format!("the peer address {peer}"), why))),
        }
    }

    /// Starts the node. It returns once the node accepts connections and reaches the other members, for which it waits up to
    /// three seconds.
    ///
    /// # Errors
    /// An [`Error`] that says why the node cannot start.
    pub fn start(self) -> Result<Embedded, Error> {
        let Running { node, client_address } = Node::start(self.0?)?;
        let node = Owned(Some(node));
        wait_for_members(&node.get().host, START_WAIT);
        let options = &node.get().host.options;
        let failed = |why: io::Error| Error::Directory(options.data.join(COPIES), why);
        let temporary = options.is_in_memory().then(tempfile::tempdir).transpose().map_err(failed)?;
        let directory = temporary.as_ref().map_or_else(|| options.data.join(COPIES), |it| it.path().to_owned());
        let connect = crate::documents::sync::serve_local_devices(&node.get().host)?;
        let client = Client::open(directory, Options::in_process(connect)).map_err(failed)?;
        Ok(Embedded { client, node, client_address, _temporary: temporary })
    }
}

/// A node that ends when this is dropped.
struct Owned(Option<Arc<Node>>);

impl Owned {
    fn get(&self) -> &Arc<Node> {
        self.0.as_ref().expect("only `drop` takes the node")
    }
}

impl Drop for Owned {
    fn drop(&mut self) {
        let Some(node) = self.0.take() else { return };
        // This thread may belong to an async runtime. A panic of the other has been printed.
        let _ = std::thread::spawn(move || node.end()).join();
    }
}

/// A node inside an application. It dereferences to a [`Client`] that is connected to it, so `node.open::<T>(key)` gives a
/// document to read, edit and watch.
///
/// An edit is stored and visible at once, with or without a quorum, and [`wait_synced`](client::Document::wait_synced) waits
/// until a quorum has it. The application's code runs only on the threads that call it, never inside replication.
///
/// Dropping it shuts the node down as `SHUTDOWN` does, and waits for its threads. A node can then start again with the same
/// directory and ports, once the documents and any clones of [`Self::node`] are dropped too. To keep it running
/// without a handle, [detach](Self::detach) it. The compiler warns of a handle that is dropped at once:
///
/// ```compile_fail
/// #![deny(unused_must_use)]
/// server::Node::builder().start().unwrap();
/// ```
#[must_use = "the node stops when this is dropped: keep it in a variable, or call `detach`"]
pub struct Embedded {
    /// The first field, so that it disconnects before the node stops.
    client: Client,
    node: Owned,
    client_address: SocketAddr,
    _temporary: Option<TempDir>,
}

impl fmt::Debug for Embedded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Embedded").field("address", &self.address()).finish_non_exhaustive()
    }
}

impl Deref for Embedded {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Embedded {
    /// Lets the node run until the process ends, and returns a handle that need not be kept.
    ///
    /// The node then gets no clean shutdown, so its next start replays its log. A node in memory leaves the temporary
    /// directory of its documents behind.
    pub fn detach(self) -> &'static Self {
        Box::leak(Box::new(self))
    }

    /// Returns the node, for [`Node::run`].
    #[must_use]
    pub fn node(&self) -> &Arc<Node> {
        self.node.get()
    }

    /// Returns the address at which it accepts Redis clients.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.client_address
    }

    /// Returns the address that other nodes [join](Builder::join).
    #[must_use]
    pub fn peer_address(&self) -> SocketAddr {
        self.node().host.peer_address()
    }

    /// Returns the names of the members that it can reach, with its own.
    #[must_use]
    pub fn reachable(&self) -> Vec<String> {
        let view = self.node().host.view();
        view.alive.iter().map(|member| view.name(*member)).collect()
    }

    /// Cuts the node off from all others, or heals the cluster, as `DOT.FAULT` does. Do not call it from async code.
    ///
    /// # Panics
    /// Without [`Builder::faults`], which every node needs.
    pub fn set_isolated(&self, is_isolated: bool) {
        let node = &self.node().host;
        assert!(node.options.faults, "a node can be isolated only if it was built with `faults()`");
        if is_isolated {
            // A member that has not heard of this node would take neither the fault nor its end.
            wait_for_members(node, ISOLATION_WAIT);
        }
        let cut = is_isolated.then_some(node.id).into_iter().collect();
        let change = faults::set_faults(node.handle(), Faults { cut, ..Faults::default() });
        if let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() {
            runtime.block_on(change);
        }
    }
}
