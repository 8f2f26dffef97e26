//! A bucket's function checks the uploads of devices, and the Rust client lists what it has refused.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{Client, Document, Event, Options, ProblemKind, RejectionCause, Status, Value, json};
use jsonwebtoken::{EncodingKey, Header};

use crate::dashboard::metric;
use crate::device_sync::{HTTP, TIMEOUT, open, until, until_failed, url};
use crate::support::{Process, three_nodes_with};
use crate::sync_tokens::{SECRET, serve_with_keys};

/// Only a manager writes members whose names start with `approved`, or deletes. Each accepted upload is logged beside its document.
const LIBRARY: &str = r"#!lua name=reports
redis.register_function('check_report', function(keys, args)
  local upload = cjson.decode(args[1])
  redis.call('XADD', '{' .. keys[1] .. '}:audit', '*', 'by', upload.claims.sub, 'changes', cjson.encode(upload.changes))
  if upload.claims.role == 'manager' then return end
  if upload.deleted then return 'Only a manager deletes a report.' end
  local refused = {}
  for number, change in ipairs(upload.changes) do
    if string.find(change.path[1] or '', '^approved') then
      table.insert(refused, number)
      table.insert(refused, 'Only a manager approves a report.')
    end
  end
  if #refused > 0 then return refused end
end)";

fn token_of(role: &str, right: &str) -> String {
    let claims = json!({"exp": 4e9, "sub": role, "role": role, "dotted": {right: ["report:"]}});
    jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(SECRET.as_bytes()).unwrap()).unwrap()
}

fn options_of(role: &'static str, node: &Process) -> Options {
    Options::new([url(node)]).token(move || Ok(token_of(role, "write")))
}

fn set_up(node: &Process) {
    let mut admin = node.client();
    assert_eq!(admin.call(&["FUNCTION", "LOAD", LIBRARY]), "reports");
    assert_eq!(admin.run("DOT.BUCKET SET report: FEED 1h CHECK check_report"), "OK");
}

fn checking_node(data: &Path) -> Process {
    let node = serve_with_keys(data, SECRET, &[]);
    set_up(&node);
    node
}

/// Replaces the check with a function that has this body.
fn load_check(node: &Process, body: &str) {
    let library =
        format!("#!lua name=reports\nredis.register_function('check_report', function(keys, args) {body} end)");
    assert_eq!(node.client().call(&["FUNCTION", "LOAD", "REPLACE", &library]), "reports");
}

fn wait_settled(document: &Document) {
    until(|| document.unsent() == 0 && document.status() == Status::Synced);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn refused_edit_is_taken_back_whole_and_listed_while_the_other_edits_arrive() {
    let data = tempfile::tempdir().unwrap();
    let node = checking_node(data.path());
    let mut redis = node.client();
    assert_eq!(redis.call(&["JSON.SET", "report:1", "$", r#"{"approved":false,"visits":0}"#]), "OK");
    let (client, report) = open(&data.path().join("ann"), options_of("inspector", &node), "report:1");
    report.wait_synced(TIMEOUT).unwrap();
    let events = report.subscribe();
    report.edit(|it| it.key("approved").set(true).and(it.key("by").set("Ann"))).unwrap();
    report.edit(|it| it.key("visits").add(1)).unwrap();
    wait_settled(&report);

    assert_eq!(redis.run("JSON.GET report:1"), r#"{"approved":false,"visits":1}"#);
    assert_eq!(report.value(), json!({"approved": false, "visits": 1}));
    assert_eq!(redis.run("XLEN {report:1}:audit"), "1", "the function's writes for the refused upload are discarded");
    assert!(redis.run("XRANGE {report:1}:audit - +").contains("inspector"));
    assert!(metric(&node, "dotted_uploads_refused_total") >= 1.0);
    assert!(events.try_iter().any(|event| matches!(event, Event::Rejected(all) if all.len() == 1)));

    drop((report, client));
    let client = Client::open(data.path().join("ann"), options_of("inspector", &node).offline()).unwrap();
    let [(key, edit)] = &client.rejected().unwrap()[..] else { panic!("one edit is listed after a restart") };
    assert_eq!((key.as_str(), edit.reason.as_str()), ("report:1", "Only a manager approves a report."));
    assert_eq!(
        edit.to_json()["changes"],
        json!([{"path": ["approved"], "old": false, "new": true}, {"path": ["by"], "new": "Ann"}])
    );
    assert!(client.dismiss_rejected(key, &edit.id).unwrap());
    assert!(client.rejected().unwrap().is_empty());

    let (_client, report) = open(&data.path().join("bob"), options_of("manager", &node), "report:1");
    report.wait_synced(TIMEOUT).unwrap();
    report.edit(|it| it.key("approved").set(true)).unwrap();
    report.wait_synced(TIMEOUT).unwrap();
    assert_eq!(redis.run("JSON.GET report:1 $.approved"), "[true]");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn creation_and_deletion_are_checked() {
    let data = tempfile::tempdir().unwrap();
    let node = checking_node(data.path());
    let mut redis = node.client();
    let (client, kept) = open(&data.path().join("ann"), options_of("inspector", &node), "report:kept");
    kept.edit(|it| it.set(json!({"site": "Roof"}))).unwrap();
    kept.wait_synced(TIMEOUT).unwrap();
    client.set_online(false);
    until(|| kept.status() == Status::Offline);
    kept.edit(|it| it.key("site").set("Attic")).unwrap();
    kept.delete().unwrap();
    drop((kept, client));
    let (client, kept) = open(&data.path().join("ann"), options_of("inspector", &node), "report:kept");
    until(|| kept.rejected().len() == 1 && kept.value() == json!({"site": "Roof"}));
    assert_eq!(kept.rejected()[0].to_json()["changes"], json!([{"path": [], "new": {"site": "Attic"}}, {"path": []}]));
    assert_eq!(redis.run("JSON.GET report:kept"), r#"{"site":"Roof"}"#);

    load_check(&node, "redis.call('SET', 'upload', args[1]) redis.call('JSON.SET', keys[1], '$.by', 1) return {}");
    kept.edit(|it| it.key("tags").set(json!([]))).unwrap();
    kept.wait_synced(TIMEOUT).unwrap();
    let upload: Value = serde_json::from_str(&redis.run("GET upload")).unwrap();
    assert_eq!(upload["changes"], json!([{"path": ["tags"], "new": []}]));
    kept.delete().unwrap();
    until(|| kept.status() == Status::Deleted);
    assert_eq!(redis.run("EXISTS report:kept"), "0");

    load_check(&node, "if cjson.decode(args[1]).created then return false end");
    let new = client.document("report:new").unwrap();
    new.edit(|it| it.set(json!({"site": "Cellar"}))).unwrap();
    until(|| new.rejected().len() == 1);
    wait_settled(&new);
    assert_eq!((new.value(), redis.run("EXISTS report:new")), (Value::Null, "0".to_owned()));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn bucket_with_a_longer_prefix_keeps_the_outer_check() {
    let data = tempfile::tempdir().unwrap();
    let node = checking_node(data.path());
    let mut redis = node.client();
    let library = "#!lua name=drafts\nredis.register_function('accept_all', function() end)";
    assert_eq!(redis.call(&["FUNCTION", "LOAD", library]), "drafts");
    assert_eq!(redis.run("DOT.BUCKET SET report:draft: CHECK accept_all"), "OK");
    assert_eq!(redis.run("JSON.SET report:draft:1 $ {}"), "OK");
    let (_client, draft) = open(&data.path().join("ann"), options_of("inspector", &node), "report:draft:1");
    draft.wait_synced(TIMEOUT).unwrap();
    draft.edit(|it| it.key("approved").set(true)).unwrap();
    wait_settled(&draft);
    assert_eq!(draft.rejected().len(), 1);
    assert_eq!(redis.run("JSON.GET report:draft:1"), "{}");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn function_that_is_missing_fails_or_times_out_accepts_nothing_and_loses_nothing() {
    let data = tempfile::tempdir().unwrap();
    let node = checking_node(data.path());
    let mut redis = node.client();
    redis.run("JSON.SET report:1 $ 0");
    // Only the check's own limit can end its endless loop in time.
    assert_eq!(redis.run("CONFIG SET lua-time-limit 60000"), "OK");
    let (client, report) = open(&data.path().join("ann"), options_of("inspector", &node), "report:1");
    report.wait_synced(TIMEOUT).unwrap();
    redis.run("FUNCTION DELETE reports");
    report.edit(|it| it.add(1)).unwrap();
    until_failed(&report, ProblemKind::Unavailable);
    node.until_logged("Function not found");
    let reconnect = || {
        client.set_online(false);
        until(|| report.status() == Status::Offline);
        client.set_online(true);
    };
    let results = [
        "return {1, 2, 3}",
        "return redis.status_reply('no')",
        "return {error = 'no'}",
        "return {['/approved'] = 'no'}",
        "return {nil, 'no'}",
        "return nil, 'no'",
        "return {'', 'no', also = 'no'}",
        "return 1.5",
        "return tostring",
    ];
    for body in ["redis.call('SET', 'left', 1) error('broken')", "while true do end"].into_iter().chain(results) {
        load_check(&node, body);
        let failures = metric(&node, "dotted_upload_checks_failed_total");
        reconnect();
        until(|| metric(&node, "dotted_upload_checks_failed_total") > failures);
        assert_eq!(redis.run_all("JSON.GET report:1; EXISTS left"), "0; 0", "{body}");
    }

    load_check(&node, "redis.call('SET', 'merged', redis.call('JSON.GET', keys[1]))");
    reconnect();
    wait_settled(&report);
    assert_eq!(redis.run_all("JSON.GET report:1; GET merged"), "1; 1");
    assert!(report.rejected().is_empty());
}

#[test]
#[ignore = "long: needs an optimized server"]
fn edits_that_a_deletion_has_stranded_or_the_app_has_given_up_are_listed() {
    let data = tempfile::tempdir().unwrap();
    let node = checking_node(data.path());
    let mut redis = node.client();
    redis.run_all("JSON.SET report:1 $ 1; JSON.SET report:2 $ 1");
    let options = Options::new([url(&node)]).token(|| Ok(token_of("guest", "read")));
    let (client, deleted) = open(&data.path().join("guest"), options, "report:1");
    let waiting = client.document("report:2").unwrap();
    for report in [&deleted, &waiting] {
        report.wait_synced(TIMEOUT).unwrap();
        report.edit(|it| it.set(2)).unwrap();
        until_failed(report, ProblemKind::Forbidden);
    }
    assert!(client.rejected().unwrap().is_empty(), "the right to write may still come");

    redis.run("DEL report:1");
    until(|| deleted.status() == Status::Deleted);
    assert!(waiting.reject_unsent("Guests only read.").unwrap());
    until(|| waiting.value() == 1);
    let all = client.rejected().unwrap();
    let found: Vec<_> = all.iter().map(|(_, edit)| (edit.cause, edit.changes[0].new.clone())).collect();
    assert_eq!(found, [(RejectionCause::Deleted, Some(json!(2))), (RejectionCause::Refused, Some(json!(2)))]);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn edits_of_several_documents_are_checked_in_their_order() {
    let data = tempfile::tempdir().unwrap();
    let node = checking_node(data.path());
    load_check(&node, "redis.call('RPUSH', 'order', cjson.decode(args[1]).changes[1].new)");
    let directory = data.path().join("ann");
    let client = Client::open(&directory, options_of("inspector", &node).offline()).unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    for step in 0..60 {
        client.document(&format!("report:{}", random.u8(..8))).unwrap().edit(|it| it.set(step)).unwrap();
    }
    drop(client);
    let client = Client::open(&directory, options_of("inspector", &node)).unwrap();
    until(|| client.unsent().unwrap().is_empty());
    let order = node.client().call(&["EVAL", "return table.concat(redis.call('LRANGE', 'order', 0, -1), ' ')", "0"]);
    assert_eq!(order, Vec::from_iter((0..60).map(|step| step.to_string())).join(" "));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn upload_that_passes_a_quota_halfway_leaves_nothing_uncounted() {
    let data = tempfile::tempdir().unwrap();
    let node = serve_with_keys(data.path(), SECRET, &["--sync-user-bytes", "50000"]);
    set_up(&node);
    let (client, report) = open(&data.path().join("ann"), options_of("inspector", &node).offline(), "report:1");
    for name in ["first", "second"] {
        let text: String = (0..40_000).map(|_| fastrand::alphanumeric()).collect();
        report.edit(|it| it.key(name).set(text)).unwrap();
    }
    client.set_online(true);
    until_failed(&report, ProblemKind::TooLarge);
    assert_eq!(node.client().run("JSON.STRLEN report:1 $.first"), node.client().run("JSON.STRLEN report:1 $.second"));
    node.client().run("CONFIG SET sync-user-bytes 1000000");
    wait_settled(&report);
    assert!(report.rejected().is_empty());
}

#[test]
#[ignore = "long: needs an optimized server"]
fn refused_token_fails_its_documents_until_a_good_one_comes() {
    let data = tempfile::tempdir().unwrap();
    let node = checking_node(data.path());
    let token = Arc::new(Mutex::new("none".to_owned()));
    let current = Arc::clone(&token);
    let options = Options::new([url(&node)]).token(move || Ok(current.lock().unwrap().clone()));
    let (_client, report) = open(&data.path().join("ann"), options, "report:1");
    until_failed(&report, ProblemKind::Forbidden);
    *token.lock().unwrap() = token_of("inspector", "write");
    wait_settled(&report);
}

/// A device whose user's right may change.
struct Inspector {
    right: Arc<Mutex<&'static str>>,
    open: Option<(Client, Document)>,
}

impl Inspector {
    /// Starts the app again, which also takes a new token.
    fn restart(&mut self, directory: &Path, nodes: &[String]) {
        self.open = None;
        let right = Arc::clone(&self.right);
        let options = Options::new(nodes).token(move || Ok(token_of("inspector", *right.lock().unwrap())));
        self.open = Some(open(directory, options, "report:1"));
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn allowed_edits_arrive_once_and_refused_ones_are_listed_through_restarts_changes_of_rights_and_a_killed_node() {
    for seed in seeds::range(10) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let data = tempfile::tempdir().unwrap();
        let keys = data.path().join("keys");
        std::fs::write(&keys, SECRET).unwrap();
        let mut nodes = three_nodes_with(data.path(), &[&HTTP[..], &["--sync-keys", keys.to_str().unwrap()]].concat());
        set_up(&nodes[0]);
        for node in &nodes {
            node.client().until("DOT.BUCKET GET report:1", |reply| reply.contains("check_report"));
            node.client().until("FUNCTION LIST", |reply| reply.contains("check_report"));
        }
        let urls = nodes.each_ref().map(url);
        let mut redis = nodes[2].client();
        assert_eq!(redis.call(&["JSON.SET", "report:1", "$", r#"{"visits":0,"notes":[]}"#]), "OK");
        let directory = |at: usize| data.path().join(format!("device{at}"));
        let mut devices = [(); 2].map(|()| Inspector { right: Arc::new(Mutex::new("write")), open: None });
        for (at, device) in devices.iter_mut().enumerate() {
            device.restart(&directory(at), &urls);
            device.open.as_ref().unwrap().1.wait_synced(TIMEOUT).unwrap();
        }

        let mut notes = BTreeSet::new();
        let mut approvals = BTreeSet::new();
        for step in 0..150_u64 {
            if step == 75 {
                nodes[0].kill();
            }
            let at = rng.usize(..devices.len());
            let (client, report) = devices[at].open.as_ref().unwrap();
            match rng.u8(..12) {
                0 | 1 => client.set_online(rng.u8(..3) > 0),
                2 => {
                    *devices[at].right.lock().unwrap() = if rng.u8(..3) == 0 { "read" } else { "write" };
                    devices[at].restart(&directory(at), &urls);
                }
                3..=5 => {
                    let name = format!("approved{step}");
                    report.edit(|it| it.key(&name).set(true)).unwrap();
                    approvals.insert(name);
                }
                _ => {
                    report.edit(|it| it.key("visits").add(1).and(it.key("notes").array().push()?.set(step))).unwrap();
                    notes.insert(step);
                }
            }
            std::thread::sleep(Duration::from_millis(rng.u64(..20)));
            assert!(!redis.run("JSON.GET report:1").contains("approved"), "seed {seed}, step {step}");
        }

        let mut listed = BTreeSet::new();
        for (at, device) in devices.iter_mut().enumerate() {
            *device.right.lock().unwrap() = "write";
            device.restart(&directory(at), &urls);
            let report = &device.open.as_ref().unwrap().1;
            wait_settled(report);
            let changes = report.rejected().into_iter().flat_map(|edit| edit.changes);
            listed.extend(changes.map(|change| change.path[0].to_string()));
        }
        let stored: Value = serde_json::from_str(&redis.run("JSON.GET report:1")).unwrap();
        let mut stored_notes: Vec<u64> = serde_json::from_value(stored["notes"].clone()).unwrap();
        stored_notes.sort_unstable();
        assert_eq!(stored["visits"], notes.len(), "seed {seed}");
        assert_eq!(stored_notes, Vec::from_iter(notes), "seed {seed}");
        assert_eq!(listed, approvals, "seed {seed}");
        until(|| devices.iter().all(|device| device.open.as_ref().unwrap().1.value() == stored));
    }
}
