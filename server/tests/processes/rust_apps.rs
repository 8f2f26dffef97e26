//! What a Rust app needs beyond documents: async code, its own storage, and an embedded node that starts again.

use std::error::Error;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Barrier};

use client::{ByteStream, Client, CollectionEvent, Event, Options, Status, TokenSource, Transport, async_trait, json};
use crdt::prelude::*;
use crdt::{Directory, Memory};
use server::Node;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::device_sync::{HTTP, TIMEOUT, until, url};
use crate::support::{chained_nodes, dotted, in_memory, stdout_of};

type Visits = Map<String, Counter>;

fn count(visits: &Visits, page: &str) -> i64 {
    visits.get(page).map_or(0, Counter::value)
}

/// A token source and a transport that note the threads on which they run.
struct Gateway {
    token: String,
    app_thread: std::thread::ThreadId,
    calls: Arc<AtomicUsize>,
}

impl Gateway {
    fn note_call(&self) {
        assert_eq!(std::thread::current().id(), self.app_thread);
        self.calls.fetch_add(1, Ordering::Relaxed);
    }
}

#[async_trait]
impl TokenSource for Gateway {
    async fn token(&self) -> Result<String, Box<dyn Error + Send + Sync>> {
        self.note_call();
        Ok(self.token.clone())
    }
}

#[async_trait]
impl Transport for Gateway {
    async fn connect(&self, node: &str) -> io::Result<Box<dyn ByteStream>> {
        self.note_call();
        Ok(Box::new(TcpStream::connect(node.trim_start_matches("ws://").trim_end_matches("/sync")).await?))
    }
}

#[tokio::test]
#[ignore = "long: needs an optimized server"]
async fn documents_collections_tokens_and_transports_share_one_thread_and_survive_a_failover() {
    let data = tempfile::tempdir().unwrap();
    let keys = data.path().join("keys").to_str().unwrap().to_owned();
    std::fs::write(&keys, "s".repeat(32)).unwrap();
    let flags = [&HTTP[..], &["--sync-keys", &keys]].concat();
    let [mut a, b, c] = chained_nodes(data.path(), ["a", "b", "c"], |_| flags.clone());
    a.client().run("DOT.BUCKET SET t: FEED 1h");
    let calls = Arc::<AtomicUsize>::default();
    let device = |name, right, nodes: Vec<String>| {
        let token = stdout_of(&dotted(&["token", "--sync-keys", &keys, right, "t:"])).trim().to_owned();
        let gateway =
            || Gateway { token: token.clone(), app_thread: std::thread::current().id(), calls: calls.clone() };
        Client::open(data.path().join(name), Options::new(nodes).token_source(gateway()).transport(gateway())).unwrap()
    };
    let (writer, reader) =
        (device("writer", "--write", vec![url(&a), url(&b)]), device("reader", "--read", vec![url(&c)]));
    let scenario = async {
        let (visits, copy) =
            (writer.open_async::<Visits>("t:visits").await?, reader.open_async::<Visits>("t:visits").await?);
        let all = reader.collection("t:")?;
        let (mut changes, mut listed) = (copy.events(), all.events());
        for round in 1..=2 {
            visits.edit_async(|pages| pages.at("index").add(1)).await?;
            visits.synced().await?;
            while copy.read(|pages| count(pages, "index")) < round {
                assert!(changes.recv().await.is_some());
            }
            if round == 1 {
                a.kill();
            }
        }
        let key = writer.collection("t:")?.create_async(|note| note.key("title").set("Milk")).await?;
        while all.get_async(&key).await? != Some(json!({"title": "Milk"})) {
            let _: Option<CollectionEvent> = listed.recv().await;
        }
        let key = writer.collection("t:")?.create_typed_async::<Visits>(|pages| pages.at("index").add(1)).await?;
        let created = writer.open_async::<Visits>(&key).await?;
        created.edit_in_group_async("clicks", |pages| pages.at("index").add(2)).await?;
        assert!(created.undo_async().await? && !created.undo_async().await? && created.redo_async().await?);
        assert!(created.migrate_async("v2", |_, pages| pages.at("about").add(1)).await?);
        assert!(created.migrate_or_rerun_async("v3", |_, pages| pages.at("help").add(1)).await?);
        assert_eq!(created.read(|pages| ["index", "about", "help"].map(|page| count(pages, page))), [3, 1, 1]);
        while all.get_async(&key).await? != Some(created.value()) {
            listed.recv().await;
        }
        all.synced().await?;
        writer.collection("t:")?.delete_async("t:visits").await?;
        while changes.recv().await != Some(Event::Status(Status::Deleted)) {}
        assert_eq!(copy.synced().await, Err(Status::Deleted));
        Ok::<(), Box<dyn Error>>(())
    };
    timeout(4 * TIMEOUT, scenario).await.unwrap().unwrap();
    assert!(calls.load(Ordering::Relaxed) >= 6, "two devices and a failover");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn read_that_is_under_way_holds_up_no_edit_sync_or_read_and_sees_no_change() {
    let (data, node) = (tempfile::tempdir().unwrap(), in_memory(&HTTP));
    let client = Client::open(data.path(), Options::new([url(&node)])).unwrap();
    let (visits, barrier) = (client.open::<Visits>("visits").unwrap(), Barrier::new(2));
    for round in 0..3 {
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| {
                visits.read(|pages| {
                    barrier.wait();
                    barrier.wait();
                    count(pages, "index")
                })
            });
            barrier.wait();
            visits.edit(|pages| pages.at("index").add(1)).unwrap();
            let outcome = (visits.wait_synced(TIMEOUT), visits.read(|pages| count(pages, "index")));
            barrier.wait();
            assert_eq!((outcome, reader.join().unwrap()), ((Ok(()), round + 1), round));
        });
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn plain_replicas_that_have_synced_with_each_other_move_into_clients_and_count_once() {
    let (data, node) = (tempfile::tempdir().unwrap(), in_memory(&HTTP));
    let (directory, memory) = (data.path().join("local"), Memory::default());
    {
        let mut phone = Durable::<Visits>::open(&directory).unwrap();
        let mut laptop = Durable::<Visits, _>::open_with(memory.clone(), crdt::Options::default()).unwrap();
        phone.edit(|pages| pages.at("index").add(5).and(pages.at("old").add(1))).unwrap();
        sync(&mut phone, &mut laptop).unwrap();
        phone.edit(|pages| pages.at("index").add(1)).unwrap();
        laptop.edit(|pages| pages.remove("old")).unwrap();
    }
    let client = |name| Client::open(data.path().join(name), Options::new([url(&node)])).unwrap();
    let laptop = client("laptop");
    for round in 0..2 {
        let phone = client("phone");
        if round == 0 {
            assert!(phone.open_in::<Text>("other", Directory::open(&directory).unwrap()).is_err(), "another type");
        }
        let visits = phone.open_in::<Visits>("visits", Directory::open(&directory).unwrap()).unwrap();
        let refusal = visits.try_edit(|pages| {
            pages.at("index").add(100)?;
            Err::<(), Box<dyn Error>>("the app's own".into())
        });
        assert_eq!(refusal.unwrap_err().to_string(), "the app's own");
        visits.edit(|pages| pages.at("index").add(10)).unwrap();
        visits.wait_synced(TIMEOUT).unwrap();
        let other = if round == 0 { laptop.open_in("visits", memory.clone()) } else { laptop.open::<Visits>("visits") };
        let (other, expected) = (other.unwrap(), json!({"index": 16 + 10 * round}));
        other.wait_synced(TIMEOUT).unwrap();
        until(|| visits.value() == expected && other.value() == expected);
        assert_eq!(node.client().run("JSON.GET visits"), expected.to_string());
    }
}

#[test]
fn storage_of_the_app_does_not_hide_a_copy_in_the_clients_directory() {
    let data = tempfile::tempdir().unwrap();
    let client = || Client::open(data.path(), Options::new(["ws://127.0.0.1:1/sync"]).offline()).unwrap();
    client().open::<Visits>("visits").unwrap().edit(|pages| pages.at("index").add(7)).unwrap();
    let refusal = client().open_in::<Visits>("visits", Memory::default()).unwrap_err().to_string();
    assert!(refusal.contains("has a copy of \"visits\" already"), "{refusal}");
}

#[tokio::test]
async fn waits_outlast_a_panic_in_an_edit_and_end_with_their_client() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::builder().data(data.path()).start().unwrap();
    let visits = node.open::<Visits>("visits").unwrap();
    let panicking = visits.clone();
    std::thread::spawn(move || panicking.edit::<()>(|_| panic!("the app's own"))).join().unwrap_err();
    node.set_online(false);
    until(|| visits.status() == Status::Offline);
    visits.edit(|pages| pages.at("index").add(1)).unwrap();
    node.set_online(true);
    assert_eq!(visits.wait_synced(TIMEOUT), Ok(()));
    drop(node);
    visits.edit(|pages| pages.at("index").add(1)).unwrap();
    assert_eq!(timeout(TIMEOUT, visits.synced()).await, Ok(Err(Status::Offline)));
}

#[test]
fn detached_node_serves_without_a_handle() {
    let address = Node::builder().start().unwrap().detach().address();
    assert_eq!(crate::support::Client::connect(&address.to_string()).run_all("SET k v; GET k"), "OK; v");
}

#[tokio::test]
async fn embedded_node_stops_when_it_is_dropped_and_starts_again_with_its_directory_and_port() {
    let data = tempfile::tempdir().unwrap();
    // A port that the kernel has chosen, or its peer port, may go to another test's connection.
    let address = std::net::SocketAddr::from(([127, 0, 0, 1], crate::support::three_free_ports()));
    for round in 1..=3 {
        let node = Node::builder().name("shop").data(data.path()).listen(address).start().unwrap();
        let visits = node.open_async::<Visits>(&format!("visits:{round}")).await.unwrap();
        visits.edit_async(|pages| pages.at("index").add(1)).await.unwrap();
        timeout(TIMEOUT, visits.synced()).await.unwrap().unwrap();
        let mut redis = redis::Client::open(format!("redis://{}", node.address())).unwrap().get_connection().unwrap();
        assert_eq!(redis::cmd("DBSIZE").query::<u32>(&mut redis).unwrap(), round);
        drop((visits, node));
        assert!(std::net::TcpStream::connect(address).is_err(), "the port is closed");
    }
}
