//! TLS with [rustls](https://docs.rs/rustls), for clients (`--tls-listen`, `--https`) and between nodes
//! (`--peer-tls-cert` and related flags).
//!
//! Nodes authenticate each other with certificates from one CA for the name `dotted`. Host names are not used, because
//! a node may return at another address.

pub(crate) mod certificates;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use rustls::client::verify_server_name;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use x509_cert::certificate::{CertificateInner, Raw, Version};
use x509_cert::der::Decode as _;

use crate::base::error::Error;
use crate::base::net::address::resolved;

pub(crate) use certificates::Certificates;

/// The timeout of a client's TLS handshake.
pub(crate) const TLS_TIMEOUT: Duration = Duration::from_secs(10);
/// The name for which node certificates must be issued.
pub(crate) const NODE_NAME: &str = "dotted";

const VERSION_1: &str = "it is a certificate of X.509 version 1, and version 3 is needed: put the line `subjectAltName=DNS:NAME` into a file, \
    with the name that the other side expects, and sign the request again with `openssl x509 -req -extfile FILE`";

/// A connection, encrypted or not.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}

/// The TLS flags.
#[derive(Args, Clone, Debug, Default)]
pub struct TlsOptions {
    /// Accept TLS clients at this address, besides the unencrypted port [default: off].
    #[arg(long, value_parser = resolved, value_name = "HOST:PORT", requires_all = ["tls_cert", "tls_key"])]
    pub tls_listen: Option<std::net::SocketAddr>,
    /// Serve HTTPS at this address, with or without --http [default: off].
    #[arg(long, value_parser = resolved, value_name = "HOST:PORT", requires_all = ["tls_cert", "tls_key"])]
    pub https: Option<std::net::SocketAddr>,
    /// The certificate chain presented to clients (PEM).
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert (PEM).
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// Require clients to present a certificate from this CA (PEM).
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub tls_ca: Option<PathBuf>,
    /// The certificate presented to other nodes, issued for the name `dotted` (PEM). Turns on TLS between nodes.
    #[arg(long, value_name = "FILE", requires_all = ["peer_tls_key", "peer_tls_ca"])]
    pub peer_tls_cert: Option<PathBuf>,
    /// The private key of --peer-tls-cert (PEM).
    #[arg(long, value_name = "FILE", requires = "peer_tls_cert")]
    pub peer_tls_key: Option<PathBuf>,
    /// The CA that issues the certificates of all nodes in the cluster (PEM).
    #[arg(long, value_name = "FILE", requires = "peer_tls_cert")]
    pub peer_tls_ca: Option<PathBuf>,
    /// Accept nodes that present no certificate: links are encrypted, but the connecting node is not authenticated.
    #[arg(long, requires = "peer_tls_cert")]
    pub peer_tls_any_client: bool,
}

/// Both ends of TLS between nodes.
#[derive(Clone)]
pub(crate) struct PeerTls {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
    /// Whether both ends present certificates.
    pub is_mutual: bool,
}

impl PeerTls {
    /// Builds the configuration from the flags. Returns `None` if peer TLS is off.
    ///
    /// # Errors
    /// [`Error::Tls`] if a file cannot be read, or does not hold what it should.
    fn new(options: &TlsOptions) -> Result<Option<Self>, Error> {
        let (Some(cert), Some(key), Some(ca)) = (&options.peer_tls_cert, &options.peer_tls_key, &options.peer_tls_ca)
        else {
            return Ok(None);
        };
        let is_mutual = !options.peer_tls_any_client;
        let acceptor = acceptor(cert, key, is_mutual.then_some(ca))?;
        let config = client_config(ca, Some((cert.as_path(), key.as_path())))?;
        Ok(Some(Self { acceptor, connector: TlsConnector::from(Arc::new(config)), is_mutual }))
    }

    /// Accepts a connection. Also returns the reason if its certificate is not a node's: clients may have certificates
    /// from the same CA.
    pub(crate) async fn accept(&self, stream: TcpStream) -> std::io::Result<(Box<dyn Duplex>, Option<String>)> {
        let stream = self.acceptor.accept(stream).await?;
        let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let verify_name = |presented: &CertificateDer<'_>| {
            let name = ServerName::try_from(NODE_NAME).map_err(|why| why.to_string())?;
            let certificate = ParsedCertificate::try_from(presented).map_err(|why| why.to_string())?;
            verify_server_name(&certificate, &name).map_err(|why| why.to_string())
        };
        let mismatch = presented.and_then(|presented| verify_name(presented).err());
        let name_error = mismatch.map(|why| format!("its certificate is not valid for the name `{NODE_NAME}` ({why})"));
        Ok((Box::new(stream), name_error))
    }

    pub(crate) async fn connect(&self, stream: TcpStream) -> std::io::Result<Box<dyn Duplex>> {
        let name = ServerName::try_from(NODE_NAME).map_err(std::io::Error::other)?;
        Ok(Box::new(self.connector.connect(name, stream).await?))
    }
}

/// Returns the cryptography of all TLS connections.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the provider that has one takes minutes to build"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Builds a client configuration, which trusts this CA and optionally presents a certificate.
pub(crate) fn client_config(ca: &Path, own: Option<(&Path, &Path)>) -> Result<ClientConfig, Error> {
    let config = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let config = config.map_err(|why| unusable(ca, why))?.with_root_certificates(roots(ca)?);
    let Some((cert, key)) = own else { return Ok(config.with_no_client_auth()) };
    config.with_client_auth_cert(own_chain(cert)?, private_key(key)?).map_err(|why| unusable(cert, why))
}

/// Builds the acceptor for TLS and HTTPS clients. Returns `None` if no certificate is configured.
///
/// # Errors
/// As [`PeerTls::new`].
fn client_acceptor(options: &TlsOptions) -> Result<Option<TlsAcceptor>, Error> {
    match (&options.tls_cert, &options.tls_key) {
        (Some(cert), Some(key)) => acceptor(cert, key, options.tls_ca.as_ref()).map(Some),
        _ => Ok(None),
    }
}

fn acceptor(cert: &Path, key: &Path, ca_of_clients: Option<&PathBuf>) -> Result<TlsAcceptor, Error> {
    let verifier: Arc<dyn ClientCertVerifier> = match ca_of_clients {
        Some(ca) => WebPkiClientVerifier::builder_with_provider(Arc::new(roots(ca)?), provider())
            .build()
            .map_err(|why| unusable(ca, why))?,
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let config = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let config = config.map_err(|why| unusable(cert, why))?.with_client_cert_verifier(verifier);
    let config = config.with_single_cert(own_chain(cert)?, private_key(key)?).map_err(|why| unusable(cert, why))?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

fn unusable(path: &Path, why: impl std::fmt::Display) -> Error {
    Error::Tls(path.to_owned(), why.to_string())
}

fn chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let text = pem_text(path)?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let certificates = certificates.map_err(|why| unusable(path, why))?;
    if certificates.is_empty() { Err(unusable(path, "it contains no certificate")) } else { Ok(certificates) }
}

/// Reads the chain that this side presents. Unlike that of a CA, its first certificate must be of version 3.
fn own_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let chain = chain(path)?;
    if CertificateInner::<Raw>::from_der(&chain[0]).is_ok_and(|own| own.tbs_certificate().version() != Version::V3) {
        return Err(unusable(path, VERSION_1));
    }
    Ok(chain)
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_slice(&pem_text(path)?).map_err(|why| unusable(path, why))
}

fn pem_text(path: &Path) -> Result<Vec<u8>, Error> {
    crate::base::os::files::read_text(path).map_err(|why| unusable(path, why))
}

fn roots(path: &Path) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in chain(path)? {
        roots.add(certificate).map_err(|why| unusable(path, why))?;
    }
    Ok(roots)
}
