//! The tokens of devices: their keys, audiences and issuers, and what they grant.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use client::{Options, ProblemKind, Value, json};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use tokio_tungstenite::tungstenite::Message;

use crate::device_sync::{HTTP, TIMEOUT, close_reason, connect, open, until, until_failed, url};
use crate::support::{Http, Process, basic, dotted, error_of, in_memory, stdout_of};
use crate::test_ca::Authority;

pub(crate) const SECRET: &str = "0123456789abcdef0123456789abcdef";

pub(crate) fn token(keys: &Path, flags: &[&str]) -> String {
    stdout_of(&dotted(&[&["token", "--sync-keys", keys.to_str().expect("a path in UTF-8")], flags].concat()))
        .trim()
        .to_owned()
}

fn es256_key() -> EncodingKey {
    EncodingKey::from_ec_der(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_der())
}

/// A key pair of an identity provider.
struct Issuer {
    id: &'static str,
    key: EncodingKey,
}

impl Issuer {
    fn new(id: &'static str) -> Self {
        Self { id, key: es256_key() }
    }

    fn public(&self) -> Value {
        let mut jwk = json!(Jwk::from_encoding_key(&self.key, Algorithm::ES256).unwrap());
        jwk["kid"] = json!(self.id);
        jwk
    }

    /// Signs a token that may write `k`, with these claims added or replaced.
    fn sign(&self, more: Value) -> String {
        let mut claims = json!({"exp": 4e9, "dotted": {"write": ["k"]}});
        claims.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let header = Header { kid: Some(self.id.to_owned()), ..Header::new(Algorithm::ES256) };
        jsonwebtoken::encode(&header, &claims, &self.key).unwrap()
    }
}

pub(crate) fn serve_with_keys(data: &Path, keys: &str, more: &[&str]) -> Process {
    let file = data.join("keys");
    std::fs::write(&file, keys).unwrap();
    in_memory(&[&HTTP[..], &["--sync-keys", file.to_str().unwrap()], more].concat())
}

fn refusal_of(node: &Process, token: &str) -> String {
    close_reason(connect(&url(node), Some(token), None).unwrap())
}

#[test]
#[ignore = "long: needs an optimized server"]
fn a_token_grants_prefixes_until_it_expires() {
    let data = tempfile::tempdir().unwrap();
    let [keys, other] = [("keys", SECRET.to_owned()), ("other", SECRET.to_uppercase())].map(|(name, secret)| {
        std::fs::write(data.path().join(name), format!("\u{feff}{secret}\r\n")).unwrap();
        data.path().join(name)
    });
    let node = in_memory(&[&HTTP[..], &["--sync-keys", keys.to_str().unwrap()]].concat());
    node.client().run_all("JSON.SET news:1 $ 1; JSON.SET bob:1 $ 1");
    let (file, asked) = (keys.clone(), Arc::new(AtomicUsize::new(0)));
    let counter = Arc::clone(&asked);
    let options = Options::new([url(&node)]).token(move || {
        counter.fetch_add(1, Ordering::Relaxed);
        Ok(token(&file, &["--read", "news:", "--write", "ann:", "--ttl", "3"]))
    });
    let (client, own) = open(&data.path().join("ann"), options, "ann:1");
    let [news, foreign] = ["news:1", "bob:1"].map(|key| client.document(key).unwrap());
    until_failed(&foreign, ProblemKind::Forbidden);
    until(|| news.value() == 1);
    news.edit(|doc| doc.set(2)).unwrap();
    until_failed(&news, ProblemKind::Forbidden);
    until(|| asked.load(Ordering::Relaxed) > 1);
    own.edit(|doc| doc.set(2)).unwrap();
    own.wait_synced(TIMEOUT).unwrap();
    assert_eq!((foreign.value(), node.client().run("JSON.MGET ann:1 news:1 .")), (json!(null), "2\n1".to_owned()));

    let reason = |token: Option<&str>| close_reason(connect(&url(&node), token, Some("https://app.example")).unwrap());
    let good = token(&keys, &["--read", "k"]);
    let unsigned = format!("eyJhbGciOiJub25lIn0.{}.", good.split('.').nth(1).unwrap());
    assert_eq!(reason(Some(&good)), "");
    let claims = json!({"exp": 4e9 + 0.5, "dotted": {"read": ["k"]}});
    let key = EncodingKey::from_secret(SECRET.as_bytes()).unwrap();
    assert_eq!(reason(Some(&jsonwebtoken::encode(&Default::default(), &claims, &key).unwrap())), "");
    assert_eq!(reason(None), "this node needs a token");
    assert_eq!(reason(Some(&unsigned)), "the token is not a signed JWT");
    assert_eq!(reason(Some(&token(&other, &["--read", "k"]))), "none of this node's keys has signed the token");
    assert_eq!(reason(Some(&token(&keys, &["--read", "k", "--ttl", "0"]))), "the token has expired");

    std::fs::write(&keys, r#"{"keys": [{"kty": "oct", "k": "MDEyMzQ1Njc4OUFCQ0RFRjAxMjM0NTY3ODlBQkNERUY"}]}"#).unwrap();
    node.signal("HUP");
    node.until_logged("reloaded the sync keys");
    assert_eq!(reason(Some(&token(&other, &["--read", "k"]))), "");
    for (text, why) in [
        ("short", "at least 32 bytes"),
        ("-----BEGIN PUBLIC KEY-----\nMFkwEwYHKoZIzj0CAQYI", "expected a JWK set"),
        ("https://issuer.example/keys", "only a shared secret can sign"),
    ] {
        std::fs::write(&keys, text).unwrap();
        assert!(error_of(&dotted(&["token", "--sync-keys", keys.to_str().unwrap(), "--read", "k"])).contains(why));
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn a_device_syncs_over_tls_with_the_token_of_an_issuer() {
    let data = tempfile::tempdir().unwrap();
    let authority = Authority::new(data.path());
    authority.certify("server", "127.0.0.1");
    let issuer = es256_key();
    let public = json!({"keys": [Jwk::from_encoding_key(&issuer, Algorithm::ES256).unwrap()]}).to_string();
    let [cert, key, keys] = ["server.pem", "server.key", "keys"].map(|file| authority.path(file));
    std::fs::write(&keys, &public).unwrap();
    let tls = ["--https", "127.0.0.1:0", "--tls-cert", &cert, "--tls-key", &key, "--sync-keys", &keys];
    let node = in_memory(&[&HTTP[..], &tls].concat());

    let claims = json!({"exp": 4e9, "dotted": {"write": ["k"]}});
    let token = jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, &issuer).unwrap();
    let options = Options::new([format!("wss://{}/sync", node.client().info("https_address"))]);
    let options = options.tls(authority.client_config(None)).token(move || Ok(token.clone()));
    let (_client, document) = open(&data.path().join("device"), options, "k");
    document.edit(|doc| doc.set(1)).unwrap();
    document.wait_synced(TIMEOUT).unwrap();
    assert_eq!(node.client().run("JSON.GET k"), "1");

    let forged =
        jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(public.as_bytes()).unwrap());
    assert!(
        close_reason(connect(&url(&node), Some(&forged.unwrap()), None).unwrap()).contains("none of this node's keys")
    );
}

#[test]
#[ignore = "long: needs an optimized server"]
fn a_token_for_another_audience_or_issuer_is_refused() {
    let (data, issuer) = (tempfile::tempdir().unwrap(), Issuer::new("one"));
    let keys = json!({"keys": [issuer.public()]}).to_string();
    let node = serve_with_keys(data.path(), &keys, &[]);
    assert_eq!(refusal_of(&node, &issuer.sign(json!({}))), "");
    assert!(refusal_of(&node, &issuer.sign(json!({"aud": "shop"}))).contains("needs --sync-audience: shop"));

    let node = serve_with_keys(data.path(), &keys, &["--sync-audience", "web,app", "--sync-issuer", "https://id"]);
    for (claims, cause) in [
        (json!({"aud": "app", "iss": "https://id"}), ""),
        (json!({"aud": ["shop", "web"], "iss": "https://id"}), ""),
        (json!({"aud": "shop", "iss": "https://id"}), "--sync-audience"),
        (json!({"aud": "é".repeat(200), "iss": "https://id"}), "--sync-audience"),
        (json!({"iss": "https://id"}), "--sync-audience"),
        (json!({"client_id": "app", "iss": "https://id"}), ""),
        (json!({"azp": "web", "iss": "https://id"}), ""),
        (json!({"client_id": "shop", "azp": "app", "iss": "https://id"}), "--sync-audience"),
        (json!({"aud": "shop", "azp": "app", "iss": "https://id"}), "--sync-audience"),
        (json!({"aud": "app", "iss": "https://id/"}), "--sync-issuer"),
        (json!({"aud": "app"}), "--sync-issuer"),
    ] {
        let why = refusal_of(&node, &issuer.sign(claims.clone()));
        assert!(why.contains(cause) && why.is_empty() == cause.is_empty(), "{claims}: {why}");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn signing_key_is_chosen_by_kid_with_a_fixed_algorithm_and_clock_skew_is_allowed() {
    let (data, [first, second]) = (tempfile::tempdir().unwrap(), ["one", "two"].map(Issuer::new));
    let secret = json!({"kty": "oct", "kid": "shared", "k": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY"});
    let keys = json!({"keys": [{"kty": "AKP", "alg": "ML-DSA-44"}, first.public(), second.public(), secret]});
    let node = serve_with_keys(data.path(), &keys.to_string(), &[]);
    assert_eq!(refusal_of(&node, &second.sign(json!({}))), "");
    assert!(refusal_of(&node, &Issuer { id: "one", ..second }.sign(json!({}))).contains("none of this node's keys"));

    let header = Header { kid: Some("shared".to_owned()), ..Header::new(Algorithm::HS384) };
    let key = EncodingKey::from_secret(SECRET.as_bytes()).unwrap();
    let other_algorithm = jsonwebtoken::encode(&header, &json!({"exp": 4e9}), &key).unwrap();
    assert!(refusal_of(&node, &other_algorithm).contains("HS384"));

    let now_s = jsonwebtoken::get_current_timestamp();
    assert_eq!(refusal_of(&node, &first.sign(json!({"nbf": now_s + 20, "exp": now_s - 5}))), "");
    assert_eq!(refusal_of(&node, &first.sign(json!({"nbf": now_s + 90}))), "the token is not valid yet");
    assert_eq!(refusal_of(&node, &first.sign(json!({"exp": now_s - 40}))), "the token has expired");
}

/// Serves the current text over HTTP, and returns its URL.
fn publish(text: Arc<Mutex<String>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/.well-known/jwks.json", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let body = text.lock().unwrap().clone();
            let _ =
                write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len());
        }
    });
    url
}

#[test]
#[ignore = "long: needs an optimized server"]
fn jwks_url_rotates_keys_and_removing_a_key_closes_its_connections() {
    let (data, [old, new]) = (tempfile::tempdir().unwrap(), ["old", "new"].map(Issuer::new));
    let published = Arc::new(Mutex::new(json!({"keys": [old.public()]}).to_string()));
    let address = publish(Arc::clone(&published));
    let node = serve_with_keys(data.path(), &format!("{address}\n"), &[]);
    assert_eq!(refusal_of(&node, &old.sign(json!({}))), "");
    let mut connected = connect(&url(&node), Some(&old.sign(json!({}))), None).unwrap();

    // A provider that fails leaves the keys as they are, and the URL is no secret.
    *published.lock().unwrap() = "<html>".to_owned();
    let key = EncodingKey::from_secret(address.as_bytes()).unwrap();
    let forged = jsonwebtoken::encode(&Header::default(), &json!({"exp": 4e9, "dotted": {"read": ["k"]}}), &key);
    assert!(refusal_of(&node, &forged.unwrap()).contains("cannot fetch"));
    assert_eq!(refusal_of(&node, &old.sign(json!({}))), "");

    *published.lock().unwrap() = json!({"keys": [new.public()]}).to_string();
    assert_eq!(refusal_of(&node, &new.sign(json!({}))), "");
    let last = std::iter::from_fn(|| connected.read().ok()).find(Message::is_close).unwrap();
    assert!(last.to_string().contains("removed"), "{last}");

    let plain = Process::try_serve(data.path(), &["--sync-keys", "http://issuer.example/keys"]);
    assert!(plain.err().unwrap().contains("use https://"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn sync_rules_substitute_the_subject_and_sync_claim_selects_a_nested_claim() {
    let (data, issuer) = (tempfile::tempdir().unwrap(), Issuer::new("one"));
    let flags = ["--sync-write", "user:{sub}:", "--sync-claim", "https://app.example/meta.sync"];
    let node = serve_with_keys(data.path(), &issuer.public().to_string(), &flags);
    for (at, (claims, allowed, forbidden)) in [
        (json!({"sub": "ann"}), "user:ann:list", "user:anna:list"),
        (json!({"https://app.example/meta": {"sync": {"write_keys": ["note:1"]}}}), "note:1", "note:10"),
        (json!({"sub": "ann:x"}), "user:ann%3Ax:list", "user:ann:x:list"),
        (json!({"https://app.example/meta": {"sync": {"write": ["team:"]}}}), "team:list", "k"),
    ]
    .into_iter()
    .enumerate()
    {
        let token = issuer.sign(claims);
        let options = Options::new([url(&node)]).token(move || Ok(token.clone()));
        let (client, own) = open(&data.path().join(at.to_string()), options, allowed);
        own.edit(|doc| doc.set(1)).unwrap();
        own.wait_synced(TIMEOUT).unwrap();
        until_failed(&client.document(forbidden).unwrap(), ProblemKind::Forbidden);
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn a_refused_device_asks_for_a_new_token() {
    let (data, issuer) = (tempfile::tempdir().unwrap(), Issuer::new("one"));
    let node = serve_with_keys(data.path(), &issuer.public().to_string(), &[]);
    node.client().run("JSON.SET shared $ 7");
    let current = Arc::new(Mutex::new(issuer.sign(json!({}))));
    let source = Arc::clone(&current);
    let options = Options::new([url(&node)]).token(move || Ok(source.lock().unwrap().clone()));
    let (_client, shared) = open(&data.path().join("device"), options, "shared");
    until_failed(&shared, ProblemKind::Forbidden);
    *current.lock().unwrap() = issuer.sign(json!({"dotted": {"read": ["shared"]}}));
    until(|| shared.value() == 7);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn fetched_keys_outlast_a_restart_during_an_outage_and_doctor_reports_it() {
    let data = tempfile::tempdir().unwrap();
    let issuer = Issuer::new("one");
    let published = Arc::new(Mutex::new(json!({"keys": [issuer.public()]}).to_string()));
    let address = publish(Arc::clone(&published));
    let serve = |keys: &str| Process::serve(data.path(), &[HTTP, ["--sync-keys", keys]].concat());
    assert_eq!(refusal_of(&serve(&address), &issuer.sign(json!({}))), "");

    *published.lock().unwrap() = "<html>".to_owned();
    let node = serve(&address);
    assert_eq!(refusal_of(&node, &issuer.sign(json!({}))), "");
    until(|| {
        String::from_utf8_lossy(&dotted(&["doctor", "--node", &node.address]).stdout).contains("cannot fetch the keys")
    });
    drop(node);
    assert_ne!(refusal_of(&serve(&format!("{address}?another")), &issuer.sign(json!({}))), "");
}

/// A proxy that adds no header looks like a client on this machine.
#[test]
fn port_that_serves_tokens_admits_no_other_request_without_a_password() {
    let data = tempfile::tempdir().unwrap();
    let node = serve_with_keys(data.path(), SECRET, &[]);
    let mut client = node.client();
    assert_eq!(client.run_all("SET k private; ACL SETUSER app on >secret ~* +@all"), "OK; OK");
    let http = Http::of(&node);
    for path in ["/kv/k", "/kv", "/status", "/merges"] {
        assert_eq!(http.get(path).status, 403, "{path}");
    }
    assert_eq!(http.post("/command", &json!(["GET", "k"])).status, 403);
    assert_eq!([http.get("/ready").status, http.get("/metrics").status], [200, 200]);
    assert_eq!(http.call("GET", "/kv/k", &[("Authorization", &basic("app"))], b"").status, 200);
}
