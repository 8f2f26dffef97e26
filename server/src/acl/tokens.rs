//! The tokens of devices: JWTs that grant key prefixes until they expire.
//!
//! ```text
//! {"sub": "ann", "exp": 1800000000, "dotted": {"read": ["news:"], "write": ["user:ann:"]}}
//! ```

use std::path::Path;
use std::sync::{PoisonError, RwLock};

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{DecodingKey, EncodingKey, Header, Validation};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::error::Error;
use crate::os::files::read_text;

/// The shortest shared secret: the size of an HS256 signature.
const SECRET_BYTES: usize = 32;

/// The prefixes of the keys that a device may use. Writing includes reading.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Prefixes {
    pub(crate) read: Vec<String>,
    pub(crate) write: Vec<String>,
}

/// The claims of a token.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Grant {
    #[serde(default)]
    pub(crate) sub: String,
    /// The expiry time, in seconds since 1970.
    #[serde(deserialize_with = "whole_seconds")]
    pub(crate) exp: u64,
    pub(crate) dotted: Prefixes,
}

fn whole_seconds<'de, D: Deserializer<'de>>(time: D) -> Result<u64, D::Error> {
    f64::deserialize(time).map(|seconds| seconds as u64)
}

impl Grant {
    /// Returns the grant of a device on a node without keys.
    pub(crate) fn of_everything() -> Self {
        Self { sub: String::new(), exp: u64::MAX, dotted: Prefixes { read: Vec::new(), write: vec![String::new()] } }
    }

    pub(crate) fn may_write(&self, key: &[u8]) -> bool {
        self.dotted.write.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
    }

    pub(crate) fn may_read(&self, key: &[u8]) -> bool {
        self.may_write(key) || self.dotted.read.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
    }

    /// Signs the grant with the shared secret in a file.
    pub(crate) fn sign(&self, path: &Path) -> Result<String, Error> {
        let Contents::Secret(secret) = Contents::read(path)? else {
            return Err(refused(path, "it holds a JWK set, and only a shared secret can sign here"));
        };
        EncodingKey::from_secret(&secret)
            .and_then(|key| jsonwebtoken::encode(&Header::default(), self, &key))
            .map_err(|why| refused(path, why))
    }
}

fn refused(path: &Path, why: impl std::fmt::Display) -> Error {
    Error::Setting(path.display().to_string(), why.to_string())
}

/// The contents of a key file.
enum Contents {
    Secret(Vec<u8>),
    Keys(Vec<DecodingKey>),
}

impl Contents {
    fn read(path: &Path) -> Result<Self, Error> {
        let text = read_text(path).map_err(|why| Error::File(path.to_owned(), why))?;
        match text.trim_ascii() {
            json @ [b'{' | b'[', ..] => {
                Self::of_json(json).map_err(|why| refused(path, format!("invalid JWK set: {why}")))
            }
            // Anyone who knows a public key could sign with it if it counted as a secret.
            other if other.iter().any(|byte| !byte.is_ascii_graphic()) => {
                Err(refused(path, "expected a JWK set, or a secret of one word such as `openssl rand -hex 32` prints"))
            }
            short if short.len() < SECRET_BYTES => {
                Err(refused(path, format!("a secret must have at least {SECRET_BYTES} bytes")))
            }
            secret => Ok(Self::Secret(secret.to_vec())),
        }
    }

    /// Reads a JWK set, or one JWK. Keys for encryption are skipped.
    fn of_json(json: &[u8]) -> Result<Self, Box<dyn std::error::Error>> {
        let set: Value = serde_json::from_slice(json)?;
        let listed = set.get("keys").and_then(Value::as_array).map_or(std::slice::from_ref(&set), Vec::as_slice);
        let mut keys = Vec::new();
        for key in listed.iter().filter(|key| key["use"] != "enc") {
            if key["k"].as_str().is_some_and(|base64| base64.len() * 3 / 4 < SECRET_BYTES) {
                return Err(format!("a secret must have at least {SECRET_BYTES} bytes").into());
            }
            keys.push(DecodingKey::from_jwk(&Jwk::deserialize(key)?)?);
        }
        if keys.is_empty() { Err("it has no key for signatures".into()) } else { Ok(Self::Keys(keys)) }
    }
}

/// The keys that verify tokens. There are none without `--sync-keys`.
#[derive(Default)]
pub(crate) struct DeviceKeys(RwLock<Vec<DecodingKey>>);

impl DeviceKeys {
    pub(crate) fn new(path: Option<&Path>) -> Result<Self, Error> {
        let keys = Self::default();
        path.map_or(Ok(()), |path| keys.load(path)).map(|()| keys)
    }

    pub(crate) fn load(&self, path: &Path) -> Result<(), Error> {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = match Contents::read(path)? {
            Contents::Secret(secret) => vec![DecodingKey::from_secret(&secret).map_err(|why| refused(path, why))?],
            Contents::Keys(keys) => keys,
        };
        Ok(())
    }

    /// Returns the grant of a token that one of the keys has signed, or the reason for refusing it.
    pub(crate) fn verify(&self, token: &str) -> Result<Grant, String> {
        let header = jsonwebtoken::decode_header(token).map_err(|_| "the token is not a signed JWT")?;
        let mut validation = Validation::new(header.alg);
        (validation.leeway, validation.validate_nbf, validation.validate_aud) = (0, true, false);
        validation.reject_tokens_expiring_in_less_than = 1;
        let keys = self.0.read().unwrap_or_else(PoisonError::into_inner);
        for key in keys.iter() {
            match jsonwebtoken::decode(token, key, &validation).map_err(jsonwebtoken::errors::Error::into_kind) {
                Ok(decoded) => return Ok(decoded.claims),
                Err(ErrorKind::ExpiredSignature) => return Err("the token has expired".to_owned()),
                Err(ErrorKind::ImmatureSignature) => return Err("the token is not valid yet".to_owned()),
                Err(ErrorKind::Json(why)) => return Err(format!("the token's claims are invalid: {why}")),
                Err(_) => {}
            }
        }
        Err("none of this node's keys has signed the token".to_owned())
    }
}
