//! An authority, and certificates of it.
#![expect(unreachable_pub, reason = "the suites are modules of one test program")]

use std::io;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::support::tcp_stream;

/// An authority, and certificates of it, in a directory.
pub struct Authority {
    directory: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub fn new(directory: &Path) -> Self {
        let (key, mut ca) =
            (KeyPair::generate().expect("it works"), CertificateParams::new(Vec::new()).expect("it works"));
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        std::fs::create_dir_all(directory).expect("it works");
        std::fs::write(directory.join("ca.pem"), ca.self_signed(&key).expect("it works").pem()).expect("it works");
        Self { directory: directory.to_owned(), issuer: Issuer::new(ca, key) }
    }

    pub fn certify(&self, file: &str, name: &str) {
        let key = KeyPair::generate().expect("it works");
        let certificate = CertificateParams::new(vec![name.to_owned()])
            .expect("it works")
            .signed_by(&key, &self.issuer)
            .expect("it works");
        std::fs::write(self.path(&format!("{file}.pem")), certificate.pem()).expect("it works");
        std::fs::write(self.path(&format!("{file}.key")), key.serialize_pem()).expect("it works");
    }

    pub fn path(&self, file: &str) -> String {
        self.directory.join(file).to_str().expect("it works").to_owned()
    }

    pub fn peer_flags(&self) -> [String; 6] {
        let flag = |name: &str| name.to_owned();
        let [cert, key, ca] = ["node.pem", "node.key", "ca.pem"].map(|file| self.path(file));
        [flag("--peer-tls-cert"), cert, flag("--peer-tls-key"), key, flag("--peer-tls-ca"), ca]
    }

    /// The settings of a client that trusts only this authority, and presents the certificate in this file, if any.
    pub fn client_config(&self, file: Option<&str>) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.path("ca.pem")).expect("a certificate")).expect("a root");
        #[expect(deprecated, reason = "the server has only this provider")]
        let config = ClientConfig::builder().with_root_certificates(roots);
        let Some(file) = file else { return Arc::new(config.with_no_client_auth()) };
        let certificate = CertificateDer::from_pem_file(self.path(&format!("{file}.pem"))).expect("a certificate");
        let key = PrivateKeyDer::from_pem_file(self.path(&format!("{file}.key"))).expect("a key");
        Arc::new(config.with_client_auth_cert(vec![certificate], key).expect("the key fits the certificate"))
    }

    /// Connects such a client to a server named `localhost`. The handshake happens at the first read or write.
    pub fn connect(&self, address: &str, file: Option<&str>) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
        let name = "localhost".try_into().expect("a name");
        let connection = ClientConnection::new(self.client_config(file), name).map_err(io::Error::other)?;
        Ok(StreamOwned::new(connection, tcp_stream(address)?))
    }
}
