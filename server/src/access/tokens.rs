//! The tokens of devices: JWTs that grant key prefixes until they expire.
//!
//! ```text
//! {"sub": "ann", "exp": 1800000000, "dotted": {"read": ["news:"], "write": ["user:ann:"], "write_keys": ["user:bob:list"]}}
//! ```

mod key;
mod key_set;
mod rules;

use std::path::Path;
use std::sync::Arc;

use jsonwebtoken::{EncodingKey, Header};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::access::tokens::key::Key;
pub(crate) use crate::access::tokens::key_set::KeySet;
use crate::access::tokens::key_set::{Source, invalid_source};
use crate::access::tokens::rules::Rules;
use crate::base::config::SyncOptions;
use crate::base::error::Error;

/// The difference between an issuer's clock and this node's that is tolerated.
const CLOCK_SKEW_S: f64 = 30.0;

/// The prefixes of the keys that a device may use. Writing includes reading.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Prefixes {
    pub(crate) read: Vec<String>,
    pub(crate) write: Vec<String>,
    /// Single keys. Earlier releases refuse a token that has these fields, so empty ones are left out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) read_keys: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) write_keys: Vec<String>,
}

/// The rights of one connection.
#[derive(Clone)]
pub(crate) struct Grant {
    /// The token's subject.
    pub(crate) user: String,
    /// The end of the grant, in milliseconds since 1970.
    pub(crate) expires_ms: u64,
    prefixes: Prefixes,
    /// All claims of the token, as JSON.
    pub(crate) claims: Arc<str>,
    /// The key that verified the token.
    key: Option<Key>,
}

impl Grant {
    /// Returns the grant of a device on a node without keys. It takes the claims of any token, so that a bucket's function can be
    /// developed there.
    pub(crate) fn unrestricted(token: Option<&str>) -> Self {
        let decoded: Option<Map<String, Value>> =
            token.and_then(|token| jsonwebtoken::dangerous::insecure_decode_claims(token).ok());
        let claims = Value::Object(decoded.unwrap_or_default()).to_string().into();
        let prefixes = Prefixes { write: vec![String::new()], ..Prefixes::default() };
        Self { user: String::new(), expires_ms: u64::MAX, prefixes, claims, key: None }
    }

    /// Returns the name under which its quotas count, if it has a token. Tokens without a subject count by their rights.
    pub(crate) fn quota_name(&self) -> Option<String> {
        const MAX_NAME_BYTES: usize = 256;
        self.key.as_ref()?;
        let name = if self.user.is_empty() { serde_json::json!(self.prefixes).to_string() } else { self.user.clone() };
        if name.len() <= MAX_NAME_BYTES {
            return Some(name);
        }
        Some(format!(
            "{}..{:032x}",
            &name[..name.floor_char_boundary(MAX_NAME_BYTES)],
            xxhash_rust::xxh3::xxh3_128(name.as_bytes())
        ))
    }

    pub(crate) fn may_write(&self, key: &[u8]) -> bool {
        self.prefixes.write.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
            || self.prefixes.write_keys.iter().any(|own| own.as_bytes() == key)
    }

    /// Returns whether it may write any key with a prefix.
    pub(crate) fn may_write_within(&self, prefix: &[u8]) -> bool {
        let mut own = self.prefixes.write.iter().chain(&self.prefixes.write_keys);
        self.may_write(prefix) || own.any(|own| own.as_bytes().starts_with(prefix))
    }

    /// Returns the prefixes of the keys that it may read among those with a prefix, sorted.
    pub(crate) fn readable_within(&self, prefix: &str) -> Vec<String> {
        if self.prefixes.read.iter().chain(&self.prefixes.write).any(|own| prefix.starts_with(own)) {
            return vec![prefix.to_owned()];
        }
        let within = self.prefixes.read.iter().chain(&self.prefixes.write).filter(|own| own.starts_with(prefix));
        within.cloned().collect::<std::collections::BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the single keys that it may read among those with a prefix, sorted.
    pub(crate) fn keys_within(&self, prefix: &str) -> Vec<&String> {
        let all = self.prefixes.read_keys.iter().chain(&self.prefixes.write_keys);
        let mut within: Vec<_> = all.filter(|key| key.starts_with(prefix)).collect();
        crate::base::cold::sort(&mut within);
        within
    }

    pub(crate) fn may_read(&self, key: &[u8]) -> bool {
        self.may_write(key)
            || self.prefixes.read.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
            || self.prefixes.read_keys.iter().any(|own| own.as_bytes() == key)
    }
}

/// Signs claims with the shared secret in a file.
pub(crate) fn sign(claims: &Value, path: &Path) -> Result<String, Error> {
    let Source::Secret(secret) = Source::read(path)? else {
        return Err(invalid_source(path, "it holds a JWK set or its URL, and only a shared secret can sign here"));
    };
    EncodingKey::from_secret(&secret)
        .and_then(|key| jsonwebtoken::encode(&Header::default(), claims, &key))
        .map_err(|why| invalid_source(path, why))
}

/// The registered claims that are checked (RFC 7519, section 4.1).
#[derive(Deserialize)]
struct Claims {
    #[serde(default)]
    sub: String,
    exp: f64,
    nbf: Option<f64>,
    iss: Option<String>,
    aud: Option<Audience>,
    /// The app, as providers name it in tokens without an audience. A value that is no string names none.
    #[serde(default)]
    client_id: Value,
    #[serde(default)]
    azp: Value,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Several(Vec<String>),
}

impl Claims {
    fn audiences(&self) -> &[String] {
        match &self.aud {
            Some(Audience::One(name)) => std::slice::from_ref(name),
            Some(Audience::Several(names)) => names,
            None => &[],
        }
    }
}

/// Returns the claim at a path of names joined by dots. A name may have dots of its own, as a URL does.
fn claim_at<'c>(claims: &'c Value, path: &str) -> Option<&'c Value> {
    let nested = |(at, _): (usize, &str)| claim_at(claims.get(&path[..at])?, &path[at + 1..]);
    claims.get(path).or_else(|| path.match_indices('.').find_map(nested))
}

/// Verifies tokens.
pub(crate) struct Verifier {
    /// There are no keys without `--sync-keys`.
    pub(crate) keys: KeySet,
    options: SyncOptions,
    rules: Rules,
}

impl Verifier {
    /// Fetched keys are saved in the data directory, if there is one.
    pub(crate) fn new(options: &SyncOptions, directory: Option<&Path>) -> Result<Self, Error> {
        let keys = KeySet::open(options.sync_keys.as_deref(), directory)?;
        Ok(Self { keys, options: options.clone(), rules: Rules::new(options)? })
    }

    /// Returns the grant of a token, or the reason for refusing it. A reason must fit in a close frame: 120 bytes.
    pub(crate) async fn verify(&self, token: &str, now_ms: u64) -> Result<Grant, String> {
        let (key, claims) = self.keys.verify(token).await?;
        self.grant(key, &claims, now_ms)
    }

    /// Returns once the key that verified a grant has been removed.
    pub(crate) async fn wait_until_revoked(&self, grant: &Grant) {
        match &grant.key {
            Some(key) => self.keys.wait_until_removed(key).await,
            None => std::future::pending().await,
        }
    }

    fn grant(&self, key: Key, all: &Value, now_ms: u64) -> Result<Grant, String> {
        let claims = Claims::deserialize(all).map_err(|why| format!("the token's claims are invalid: {why}"))?;
        // The holder of a shared secret chooses its tokens' lifetimes, and may rely on short ones to revoke access.
        let expires_s = if key.is_public() { claims.exp + CLOCK_SKEW_S } else { claims.exp };
        let expires_ms = (expires_s * 1_000.0) as u64;
        if expires_ms <= now_ms {
            return Err("the token has expired".to_owned());
        }
        if claims.nbf.is_some_and(|from_s| (from_s - CLOCK_SKEW_S) * 1_000.0 > now_ms as f64) {
            return Err("the token is not valid yet".to_owned());
        }
        self.check_issuer_and_audience(&claims, &key)?;
        let mut prefixes = self.claimed_prefixes(all)?;
        self.rules.grant(&claims.sub, &mut prefixes);
        Ok(Grant { user: claims.sub, expires_ms, prefixes, claims: all.to_string().into(), key: Some(key) })
    }

    fn check_issuer_and_audience(&self, claims: &Claims, key: &Key) -> Result<(), String> {
        if self.options.sync_issuer.is_some() && claims.iss != self.options.sync_issuer {
            let found = claims.iss.as_deref().unwrap_or("none");
            return Err(format!("the token's issuer is not that of --sync-issuer: {found}"));
        }
        let audiences = claims.audiences();
        match &self.options.sync_audience {
            Some(accepted) if accepted.split(',').any(|name| audiences.iter().any(|it| it == name)) => Ok(()),
            Some(accepted) if audiences.is_empty() => match claims.client_id.as_str().or(claims.azp.as_str()) {
                Some(app) if accepted.split(',').any(|name| name == app) => Ok(()),
                Some(app) => Err(format!("the token's client_id or azp is not that of --sync-audience: {app}")),
                None => Err("the token names no audience, and --sync-audience needs one".to_owned()),
            },
            Some(_) => Err(format!("the token's audience is not that of --sync-audience: {}", audiences.join(","))),
            // A provider signs the tokens of all its apps with the same keys.
            None if key.is_public() && !audiences.is_empty() => {
                Err(format!("the token names an audience, so this node needs --sync-audience: {}", audiences.join(",")))
            }
            None => Ok(()),
        }
    }

    fn claimed_prefixes(&self, claims: &Value) -> Result<Prefixes, String> {
        let path = &self.options.sync_claim;
        let prefixes = match claim_at(claims, path) {
            None | Some(Value::Null) if self.rules.is_empty() => {
                return Err(format!("the token grants nothing: see --sync-claim and --sync-write; it lacks {path}"));
            }
            None | Some(Value::Null) => Ok(Prefixes::default()),
            // The custom claims of some providers can only be strings.
            Some(Value::String(json)) => serde_json::from_str(json),
            Some(claim) => Prefixes::deserialize(claim),
        };
        prefixes.map_err(|why| format!("the token's claims are invalid: {why}"))
    }
}
