//! The proofs by which the two ends of a handshake show that they share a secret.
//!
//! A proof is an HMAC-SHA-256 of its sender's role, the [`Hello`] and a nonce of each end. So it is of no use in another handshake, or
//! in the other direction. The listener proves only after the dialler has, so a stranger at the port gets nothing to test guesses on.

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use uuid::Uuid;

use crate::cluster::peer::handshake::Hello;

/// The number of secrets that a node proves, and accepts.
pub(crate) const MAX_SECRETS: usize = 16;

pub(crate) type Secret = Vec<u8>;
pub(crate) type Proof = [u8; 32];

#[derive(Clone, Copy)]
pub(crate) enum Role {
    Dialler = 0,
    Listener = 1,
}

/// The part of a handshake to which its proofs are bound.
pub(crate) struct Transcript<'h> {
    pub(crate) hello: &'h Hello,
    pub(crate) dialler_nonce: Uuid,
    pub(crate) listener_nonce: Uuid,
}

impl Transcript<'_> {
    fn mac(&self, role: Role, secret: &[u8]) -> Hmac<Sha256> {
        let message = (role as u8, self.hello, self.dialler_nonce, self.listener_nonce);
        let mut mac = Hmac::new_from_slice(secret).expect("HMAC takes a key of any length");
        mac.update(&postcard::to_vec(&message).expect("a vector has room"));
        mac
    }

    pub(crate) fn prove(&self, role: Role, secret: &[u8]) -> Proof {
        self.mac(role, secret).finalize().into_bytes().into()
    }

    /// Returns the first of these secrets for which the peer in this role has sent a proof.
    pub(crate) fn proven<'s>(&self, role: Role, proofs: &[Proof], secrets: &'s [Secret]) -> Option<&'s Secret> {
        for secret in secrets {
            let mac = self.mac(role, secret);
            if proofs.iter().take(MAX_SECRETS).any(|proof| mac.clone().verify_slice(proof).is_ok()) {
                return Some(secret);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::peer::handshake::tests::hello;
    use crate::cluster::peer::lane::Lane;

    #[test]
    fn proof_holds_only_for_its_secret_role_hello_and_nonces() {
        let [one, two, other] = [1, 2, 3].map(Uuid::from_u128);
        let secrets = [b"wrong".to_vec(), b"right".to_vec()];
        let hello = hello();
        let original = Transcript { hello: &hello, dialler_nonce: one, listener_nonce: two };
        let proofs = [original.prove(Role::Dialler, b"unknown"), original.prove(Role::Dialler, b"right")];
        assert_eq!(original.proven(Role::Dialler, &proofs, &secrets), Some(&secrets[1]));

        assert_eq!(original.proven(Role::Dialler, &proofs, &secrets[..1]), None);
        assert_eq!(original.proven(Role::Listener, &proofs, &secrets), None);
        let other_hello = Hello { lane: Lane::Bulk, ..hello.clone() };
        for changed in [
            Transcript { hello: &other_hello, ..original },
            Transcript { dialler_nonce: other, ..original },
            Transcript { listener_nonce: other, ..original },
        ] {
            assert_eq!(changed.proven(Role::Dialler, &proofs, &secrets), None);
        }
    }
}
