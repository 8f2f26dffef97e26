//! One key that verifies signatures, read from a JWK (RFC 7517) or a shared secret.

use std::sync::LazyLock;

use data_encoding::Encoding;
use jsonwebtoken::{Algorithm, DecodingKey};
use serde::Deserialize;
use serde_json::Value;
use x509_cert::der::Decode as _;
use x509_cert::der::asn1::AnyRef;

/// The shortest shared secret: the size of an HS256 signature.
const MIN_SECRET_BYTES: usize = 32;
/// The first byte of a point that has both coordinates (SEC 1).
const UNCOMPRESSED_POINT: u8 = 4;

/// A key with its one algorithm.
#[derive(Clone)]
pub(crate) struct Key {
    /// Its `kid`.
    pub(crate) id: Option<String>,
    pub(super) algorithm: Algorithm,
    decoding_key: DecodingKey,
    /// The key's own numbers, which stay the same when its other members change.
    material: Vec<u8>,
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.algorithm == other.algorithm && self.material == other.material
    }
}

impl Key {
    pub(super) fn of_secret(secret: &[u8]) -> Result<Self, String> {
        let decoding = DecodingKey::from_secret(secret).map_err(|why| why.to_string())?;
        Ok(Self { id: None, algorithm: Algorithm::HS256, decoding_key: decoding, material: secret.to_vec() })
    }

    /// Reads a JWK set, or one JWK. Keys for encryption, and those of unknown types or algorithms, are skipped.
    pub(crate) fn all_in(json: &[u8]) -> Result<Vec<Self>, String> {
        let set: Value = serde_json::from_slice(json).map_err(|why| format!("invalid JWK set: {why}"))?;
        let listed = match (set["keys"].as_array(), set["jwks_uri"].as_str()) {
            (Some(keys), _) => keys.as_slice(),
            (None, Some(url)) => return Err(format!("it describes a provider, whose JWK set is at {url:?}")),
            (None, None) if set["kty"].is_string() => std::slice::from_ref(&set),
            (None, None) => return Err("invalid JWK set: it has no array \"keys\"".to_owned()),
        };
        for secret in listed.iter().filter_map(|key| key["k"].as_str()) {
            check_secret(&from_base64(secret.as_bytes()).unwrap_or_default())?;
        }
        Ok(listed.iter().filter_map(Self::of_jwk).collect())
    }

    fn of_jwk(jwk: &Value) -> Option<Self> {
        let operations = jwk["key_ops"].as_array();
        if jwk["use"] == "enc" || operations.is_some_and(|all| all.iter().all(|it| it != "verify")) {
            return None;
        }
        let number = |name: &str| from_base64(jwk[name].as_str()?.as_bytes());
        let (usual, material, decoding_key) = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
            ("oct", _) => (Algorithm::HS256, number("k")?, DecodingKey::from_secret(&number("k")?).ok()?),
            ("RSA", _) => {
                let [modulus, exponent] = [number("n")?, number("e")?];
                let key = DecodingKey::from_rsa_raw_components(&modulus, &exponent);
                (Algorithm::RS256, [modulus, exponent].concat(), key)
            }
            ("EC", Some(curve @ ("P-256" | "P-384"))) => {
                let point = [vec![UNCOMPRESSED_POINT], number("x")?, number("y")?].concat();
                let key = DecodingKey::from_ec_der(&point);
                (if curve == "P-256" { Algorithm::ES256 } else { Algorithm::ES384 }, point, key)
            }
            ("OKP", Some("Ed25519")) => (Algorithm::EdDSA, number("x")?, DecodingKey::from_ed_der(&number("x")?)),
            _ => return None,
        };
        let algorithm = jwk["alg"].as_str().map_or(Some(usual), algorithm_named)?;
        let fits = decoding_key.family().algorithms().contains(&algorithm);
        let id = jwk["kid"].as_str().map(str::to_owned);
        fits.then_some(Self { id, algorithm, decoding_key, material })
    }

    /// Returns whether it is the public half of a key pair.
    pub(super) fn is_public(&self) -> bool {
        !matches!(self.algorithm, Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512)
    }

    /// Returns the claims of a token that this key has signed. They are not checked.
    pub(super) fn claims_of(&self, header: &Header, token: &str) -> Option<Value> {
        let (signed, signature) = token.rsplit_once('.')?;
        let is_signed = algorithm_named(&header.alg) == Some(self.algorithm)
            && jsonwebtoken::crypto::verify(signature, signed.as_bytes(), &self.decoding_key, self.algorithm).ok()?;
        if !is_signed {
            return None;
        }
        serde_json::from_slice(&from_base64(signed.split_once('.')?.1.as_bytes())?).ok()
    }
}

/// The header of a token. That of `jsonwebtoken` does not parse with the algorithm `Ed25519`.
#[derive(Deserialize)]
pub(super) struct Header {
    pub(super) alg: String,
    pub(super) kid: Option<String>,
}

impl Header {
    pub(super) fn of(token: &str) -> Option<Self> {
        let header: Self = serde_json::from_slice(&from_base64(token.split_once('.')?.0.as_bytes())?).ok()?;
        algorithm_named(&header.alg).map(|_| header)
    }
}

pub(super) fn algorithm_named(name: &str) -> Option<Algorithm> {
    // RFC 9864 names EdDSA after its curve.
    if name == "Ed25519" { Some(Algorithm::EdDSA) } else { name.parse().ok() }
}

/// Decodes either alphabet, with or without padding. Issuers use all four.
fn from_base64(text: &[u8]) -> Option<Vec<u8>> {
    static BASE64: LazyLock<Encoding> = LazyLock::new(|| {
        let mut specification = data_encoding::BASE64URL_NOPAD.specification();
        specification.translate.from.push_str("+/");
        specification.translate.to.push_str("-_");
        specification.ignore.push('=');
        specification.encoding().expect("the specification is valid")
    });
    BASE64.decode(text).ok()
}

fn from_hex(text: &[u8]) -> Option<Vec<u8>> {
    data_encoding::HEXLOWER_PERMISSIVE.decode(text).ok()
}

/// Returns whether the bytes are a key or certificate in DER, PEM, JWK or SSH form.
fn is_encoded_key(bytes: &[u8]) -> bool {
    let contains = |mark: &&str| memchr::memmem::find(bytes, mark.as_bytes()).is_some();
    Vec::<AnyRef<'_>>::from_der(bytes).is_ok_and(|parts| parts.len() > 1)
        || ["-----BEGIN", "\"kty\"", "ssh-rsa", "ssh-ed25519", "ecdsa-sha2-"].iter().any(contains)
}

/// Returns whether the bytes look like a URL, with or without its scheme.
fn is_address(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes).to_ascii_lowercase();
    text.contains("://") || text.contains(".well-known/") || text.ends_with(".json")
}

/// Refuses a secret that others could guess or look up.
pub(super) fn check_secret(secret: &[u8]) -> Result<(), String> {
    let unquoted = secret.iter().copied().filter(|byte| !b"\"'".contains(byte)).collect::<Vec<u8>>();
    let readings = [Some(secret.to_vec()), from_base64(&unquoted), from_hex(&unquoted)];
    if readings.iter().flatten().any(|bytes| is_encoded_key(bytes)) {
        Err("it is a public key, with which anyone could sign as with a secret: give it as a JWK set".to_owned())
    } else if is_address(&unquoted) {
        Err("it looks like an address, which is no secret: write the URL of a JWK set as https://HOST/PATH".to_owned())
    } else if secret.len() < MIN_SECRET_BYTES {
        Err(format!("a secret must have at least {MIN_SECRET_BYTES} bytes"))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD};
    use rcgen::{PublicKeyData as _, SigningKey as _};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_public_key_in_any_encoding_is_refused_as_a_secret() {
        let pair = rcgen::KeyPair::generate().unwrap();
        let der = pair.subject_public_key_info();
        for text in [
            STANDARD.encode(&der),
            format!("\"{}\"", URL_SAFE_NO_PAD.encode(&der)),
            data_encoding::HEXLOWER.encode(&der),
            STANDARD.encode(pair.public_key_pem()),
            STANDARD.encode(r#"{"keys": [{"kty": "RSA", "n": "AQAB", "e": "AQAB"}]}"#),
        ] {
            assert!(check_secret(text.as_bytes()).is_err_and(|why| why.contains("public key")), "{text}");
        }
        let set = format!(r#"{{"kty": "oct", "k": "{}"}}"#, URL_SAFE_NO_PAD.encode(&der));
        assert!(Key::all_in(set.as_bytes()).is_err_and(|why| why.contains("public key")));
        assert!(check_secret(b"issuer.example/.well-known/jwks.json").is_err_and(|why| why.contains("address")));
    }

    #[test]
    fn key_verifies_in_any_base64_and_under_either_name_of_its_algorithm() {
        let [pair, other] = [(); 2].map(|()| rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap());
        let claims_of = |key: &Key, alg: &str, signer: &rcgen::KeyPair| {
            let signed = [json!({"alg": alg}), json!({"sub": "ann"})].map(|it| URL_SAFE_NO_PAD.encode(it.to_string()));
            let signed = signed.join(".");
            let token = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signer.sign(signed.as_bytes()).unwrap()));
            key.claims_of(&Header::of(&token)?, &token)
        };
        for base64 in [STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD] {
            for alg in ["EdDSA", "Ed25519"] {
                let jwk =
                    json!({"kty": "OKP", "crv": "Ed25519", "alg": alg, "x": base64.encode(pair.public_key_raw())});
                let key = &Key::all_in(jwk.to_string().as_bytes()).unwrap()[0];
                for in_token in ["EdDSA", "Ed25519"] {
                    assert_eq!(claims_of(key, in_token, &pair), Some(json!({"sub": "ann"})));
                    assert_eq!(claims_of(key, in_token, &other), None);
                }
                assert_eq!([claims_of(key, "HS256", &pair), claims_of(key, "none", &pair)], [None, None]);
            }
        }
    }

    #[test]
    fn random_secrets_are_accepted() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..20_000 {
            let secret: [u8; 32] = std::array::from_fn(|_| rng.u8(..));
            assert_eq!(check_secret(STANDARD.encode(secret).as_bytes()), Ok(()));
        }
    }
}
