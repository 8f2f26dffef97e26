//! The current keys that verify tokens: from a file, or fetched from the URL of a JWK set and kept until the next fetch.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use tokio::sync::{Notify, watch};
use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::access::tokens::key::{Header, Key, algorithm_named, check_secret};
use crate::base::error::Error;
use crate::base::os::files::{read_text, replace_durably};

/// The time limit of a fetch. A token with an unknown key waits this long for one.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest JWK set that is fetched.
const MAX_FETCH_BYTES: u64 = 1024 * 1024;
/// The file in the data directory with the last fetch: its URL on a line, and then its body.
const SAVED_KEYS: &str = "fetched-sync-keys";

pub(super) fn invalid_source(path: &Path, why: impl std::fmt::Display) -> Error {
    Error::Setting(path.display().to_string(), why.to_string())
}

/// The value of `--sync-keys`, or the contents of its file.
pub(crate) enum Source {
    Secret(Vec<u8>),
    Keys(Vec<Key>),
    Url(Uri),
}

impl Source {
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        let given = path.as_os_str().as_encoded_bytes();
        let text = match is_url(given) {
            true => given.to_vec(),
            false => read_text(path).map_err(|why| Error::File(path.to_owned(), why))?,
        };
        Self::parse(text.trim_ascii()).map_err(|why| invalid_source(path, why))
    }

    fn parse(text: &[u8]) -> Result<Self, String> {
        match text {
            [b'{' | b'[', ..] => Key::all_in(text).map(Self::Keys),
            _ if is_url(text) => parse_url(text).map(Self::Url),
            _ if text.iter().all(u8::is_ascii_graphic) => check_secret(text).map(|()| Self::Secret(text.to_vec())),
            _ => {
                Err("expected a JWK set, its URL, or a secret of one word such as `openssl rand -hex 32` prints".into())
            }
        }
    }
}

fn is_url(text: &[u8]) -> bool {
    let text = text.to_ascii_lowercase();
    text.starts_with(b"https://") || text.starts_with(b"http://")
}

fn parse_url(text: &[u8]) -> Result<Uri, String> {
    let url = Uri::try_from(text).map_err(|why| format!("invalid URL: {why}"))?;
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
    if url.scheme_str() == Some("https") || is_local {
        Ok(url)
    } else {
        Err("anyone on the network could replace keys that are fetched without TLS: use https://".to_owned())
    }
}

/// Fetches a JWK set.
fn fetch(url: &Uri) -> Result<Vec<u8>, String> {
    let authorities = rustls_native_certs::load_native_certs().certs;
    let roots = authorities.iter().map(|der| Certificate::from_der(der).to_owned());
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::from(roots))
        .unversioned_rustls_crypto_provider(crate::base::net::tls::provider());
    let is_secure = url.scheme_str() == Some("https");
    let mut config = ureq::Agent::config_builder().timeout_global(Some(FETCH_TIMEOUT)).tls_config(tls.build());
    // Without TLS, a request must not leave this machine.
    config = if is_secure { config.https_only(true) } else { config.max_redirects(0).proxy(None) };
    let mut response = config.build().new_agent().get(url).call().map_err(|why| why.to_string())?;
    response.body_mut().with_config().limit(MAX_FETCH_BYTES).read_to_vec().map_err(|why| why.to_string())
}

/// Returns the public keys of a JWK set. A published secret is not safe.
fn public_keys(json: &[u8]) -> Result<Vec<Key>, String> {
    Ok(Key::all_in(json)?.into_iter().filter(Key::is_public).collect())
}

#[derive(Default)]
struct State {
    keys: Vec<Key>,
    url: Option<Uri>,
    /// Whether the last fetch failed.
    is_unreachable: bool,
}

impl State {
    /// Iterates over the keys that a token may name. A key or token without a `kid` matches any.
    fn named_by<'k>(&'k self, header: &'k Header) -> impl Iterator<Item = &'k Key> {
        self.keys.iter().filter(|key| key.id.is_none() || header.kid.is_none() || key.id == header.kid)
    }

    fn verify(&self, header: &Header, token: &str) -> Result<(Key, Value), String> {
        if let Some(verified) =
            self.named_by(header).find_map(|key| key.claims_of(header, token).map(|it| (key.clone(), it)))
        {
            return Ok(verified);
        }
        match self.named_by(header).find(|key| key.id.is_some() && key.id == header.kid) {
            Some(key) if Some(key.algorithm) != algorithm_named(&header.alg) => {
                Err(format!("the token uses {}, and the \"alg\" of its key is {:?}", header.alg, key.algorithm))
            }
            None if self.is_unreachable => {
                Err("this node cannot fetch the keys of --sync-keys: see its log".to_owned())
            }
            _ => Err("none of this node's keys has signed the token".to_owned()),
        }
    }
}

/// The keys of `--sync-keys`.
#[derive(Default)]
pub(crate) struct KeySet {
    state: watch::Sender<State>,
    saved_path: Option<PathBuf>,
    /// Notified when the keys should be fetched ahead of time.
    pub(crate) refresh_requested: Notify,
}

impl KeySet {
    pub(crate) fn open(path: Option<&Path>, directory: Option<&Path>) -> Result<Self, Error> {
        let set = Self { saved_path: directory.map(|it| it.join(SAVED_KEYS)), ..Self::default() };
        let Some(path) = path else { return Ok(set) };
        set.load(path)?;
        if !set.has_url() && set.state.borrow().keys.is_empty() {
            return Err(invalid_source(path, "the JWK set has no key for signatures of a known type"));
        }
        Ok(set)
    }

    /// Reads the source again. The keys of a URL are fetched later.
    pub(crate) fn load(&self, path: &Path) -> Result<(), Error> {
        let (keys, url) = match Source::read(path)? {
            Source::Secret(secret) => (vec![Key::of_secret(&secret).map_err(|why| invalid_source(path, why))?], None),
            Source::Keys(keys) => (keys, None),
            Source::Url(url) => (self.saved(&url).unwrap_or_default(), Some(url)),
        };
        if url.is_none() || url != self.state.borrow().url {
            self.state.send_replace(State { keys, url, is_unreachable: false });
        }
        self.refresh_requested.notify_one();
        Ok(())
    }

    /// Returns the keys that were last fetched from a URL, so that a node can start while its provider is down.
    fn saved(&self, url: &Uri) -> Option<Vec<Key>> {
        let saved = std::fs::read(self.saved_path.as_ref()?).ok()?;
        public_keys(saved.strip_prefix(format!("{url}\n").as_bytes())?).ok()
    }

    fn save(&self, url: &Uri, json: &[u8]) {
        let Some(path) = &self.saved_path else { return };
        let contents = [format!("{url}\n").as_bytes(), json].concat();
        if std::fs::read(path).is_ok_and(|saved| saved == contents) {
            return;
        }
        if let Err(why) = replace_durably(path, &contents) {
            tracing::warn!("cannot save the sync keys in {}: {why}", path.display());
            // The old file may have a key that has been revoked.
            let _ = std::fs::remove_file(path);
        }
    }

    pub(crate) fn has_url(&self) -> bool {
        self.state.borrow().url.is_some()
    }

    /// Fetches the keys, if they come from a URL. It blocks. After a failure the current keys stay.
    pub(crate) fn refresh(&self) -> Result<(), String> {
        let Some(url) = self.state.borrow().url.clone() else { return Ok(()) };
        let fetched = fetch(&url).and_then(|json| public_keys(&json).inspect(|_| self.save(&url, &json)));
        let outcome = match &fetched {
            Ok(keys) if keys.is_empty() => Err(format!("{url} has no public key for signatures of a known type")),
            Ok(_) => Ok(()),
            Err(why) => Err(format!("cannot fetch the keys at {url}: {why}")),
        };
        self.state.send_modify(|state| {
            // The source may have been reloaded meanwhile.
            if state.url == Some(url) {
                state.is_unreachable = fetched.map(|keys| state.keys = keys).is_err();
            }
        });
        outcome
    }

    /// Returns the key that has signed a token, and the token's claims. An unknown key causes a fetch.
    pub(crate) async fn verify(&self, token: &str) -> Result<(Key, Value), String> {
        let header = Header::of(token).ok_or("the token is not a signed JWT")?;
        let mut states = self.state.subscribe();
        let verified = states.borrow_and_update().verify(&header, token);
        if verified.is_ok() || !self.has_url() {
            return verified;
        }
        self.refresh_requested.notify_one();
        // The token is refused if no fetch ends in time.
        let _ = tokio::time::timeout(FETCH_TIMEOUT, states.changed()).await;
        states.borrow().verify(&header, token)
    }

    /// Returns once a key is no longer in the set.
    pub(super) async fn wait_until_removed(&self, key: &Key) {
        // The sender is part of this value, so the wait cannot fail.
        let _ = self.state.subscribe().wait_for(|state| !state.keys.contains(key)).await;
    }
}
