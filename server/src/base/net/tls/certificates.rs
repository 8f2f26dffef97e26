//! A running node's certificates: reloaded when their files change, and watched for expiry. Only new connections use
//! the new certificates.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::RwLock;
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::TlsAcceptor;
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode as _;

use crate::base::error::Error;
use crate::base::net::tls::{PeerTls, TlsOptions, chain, client_acceptor};

/// A daily warning starts this long before a certificate expires.
const WARNING_PERIOD: Duration = Duration::from_secs(30 * DAY.as_secs());
pub(crate) const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The expiry date that means "never" (9999-12-31).
const NEVER: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(253_402_300_799));

/// Identifies a version of a file: its ctime in seconds and nanoseconds, which also covers permissions, and its length.
type Stamp = Option<(i64, i64, u64)>;

/// The TLS configuration currently loaded from the files that the flags name.
pub(crate) struct Certificates {
    options: TlsOptions,
    loaded: RwLock<Loaded>,
}

struct Loaded {
    stamps: Vec<Stamp>,
    clients: Option<TlsAcceptor>,
    nodes: Option<PeerTls>,
    expiries: Vec<CertificateExpiry>,
    /// Why the files with these stamps could not be loaded.
    error: Option<String>,
}

/// The expiry of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CertificateExpiry {
    /// Its audience: `clients` or `nodes`.
    pub(crate) audience: &'static str,
    /// Its file.
    pub(crate) path: PathBuf,
    /// The earliest expiry time in its chain.
    pub(crate) expires_at: SystemTime,
}

impl Certificates {
    /// Loads the files that the flags name.
    ///
    /// # Errors
    /// [`Error::Tls`] if a file cannot be read or is invalid.
    pub(crate) fn new(options: &TlsOptions) -> Result<Self, Error> {
        Ok(Self { options: options.clone(), loaded: RwLock::new(Loaded::read(options)?) })
    }

    /// Returns the acceptor for TLS and HTTPS clients, if configured.
    pub(crate) fn for_clients(&self) -> Option<TlsAcceptor> {
        self.with_loaded(|loaded| loaded.clients.clone())
    }

    /// Returns the TLS configuration between nodes, if configured.
    pub(crate) fn for_nodes(&self) -> Option<PeerTls> {
        self.with_loaded(|loaded| loaded.nodes.clone())
    }

    /// Returns the expiry of each certificate in use.
    pub(crate) fn expiries(&self) -> Vec<CertificateExpiry> {
        self.with_loaded(|loaded| loaded.expiries.clone())
    }

    /// Whether TLS is configured at all.
    pub(crate) fn has_files(&self) -> bool {
        self.with_loaded(|loaded| !loaded.stamps.is_empty())
    }

    fn with_loaded<R>(&self, read: impl FnOnce(&Loaded) -> R) -> R {
        read(&self.loaded.read())
    }

    /// Reloads the files if one has changed, and returns whether it did.
    ///
    /// # Errors
    /// As [`Certificates::new`]. The old certificates stay until a file changes again, because a new certificate may
    /// arrive before its key.
    pub(crate) fn reload_if_changed(&self) -> Result<bool, Error> {
        let stamps = stamps(&self.options);
        if self.with_loaded(|loaded| loaded.stamps == stamps) {
            return Ok(false);
        }
        let reloaded = self.reload();
        if let Err(why) = &reloaded {
            let mut loaded = self.loaded.write();
            loaded.stamps = stamps;
            loaded.error = Some(why.to_string());
        }
        reloaded
    }

    /// Returns the error of the last [`Certificates::reload_if_changed`], until a load succeeds.
    pub(crate) fn error(&self) -> Option<String> {
        self.with_loaded(|loaded| loaded.error.clone())
    }

    /// Reads the files again, and says whether there are any.
    ///
    /// # Errors
    /// As [`Certificates::new`]; the certificates stay as they were.
    pub(crate) fn reload(&self) -> Result<bool, Error> {
        let fresh = Loaded::read(&self.options)?;
        let has_files = !fresh.stamps.is_empty();
        *self.loaded.write() = fresh;
        Ok(has_files)
    }
}

impl Loaded {
    fn read(options: &TlsOptions) -> Result<Self, Error> {
        // A file that is replaced meanwhile is read again.
        let stamps = stamps(options);
        let clients = client_acceptor(options)?;
        let nodes = PeerTls::new(options)?;
        let configured =
            [("clients", &options.tls_cert, None), ("nodes", &options.peer_tls_cert, options.peer_tls_ca.as_ref())];
        let mut expiries = Vec::new();
        for (audience, path, ca) in configured {
            let Some(path) = path else { continue };
            let own = chain(path)?.iter().filter_map(expiry_of).min();
            // Of several CAs for nodes, the last to expire counts: the others remain only during a rotation.
            let authorities = ca.map(|ca| chain(ca)).transpose()?.unwrap_or_default();
            let ca_expiry = authorities.iter().map(|ca| expiry_of(ca).unwrap_or(NEVER)).max().filter(|at| *at < NEVER);
            let at = own.into_iter().chain(ca_expiry).min().map(|at| UNIX_EPOCH + Duration::from_secs(at.as_secs()));
            expiries.extend(at.map(|at| CertificateExpiry { audience, path: path.clone(), expires_at: at }));
        }
        Ok(Self { stamps, clients, nodes, expiries, error: None })
    }
}

fn stamps(options: &TlsOptions) -> Vec<Stamp> {
    let TlsOptions { tls_cert, tls_key, tls_ca, peer_tls_cert, peer_tls_key, peer_tls_ca, .. } = options;
    let files = [tls_cert, tls_key, tls_ca, peer_tls_cert, peer_tls_key, peer_tls_ca].into_iter().flatten();
    let stamp = |path: &PathBuf| std::fs::metadata(path).ok().map(|file| (file.ctime(), file.ctime_nsec(), file.len()));
    files.map(stamp).collect()
}

/// Returns a certificate's expiry time, or `None` if it never expires.
fn expiry_of(certificate: &CertificateDer<'_>) -> Option<UnixTime> {
    let not_after = CertificateInner::<Raw>::from_der(certificate).ok()?.tbs_certificate().validity().not_after;
    Some(UnixTime::since_unix_epoch(not_after.to_unix_duration())).filter(|at| *at < NEVER)
}

/// Returns the warning for a certificate that expires soon.
pub(crate) fn expiry_warning(CertificateExpiry { audience, path, expires_at }: &CertificateExpiry) -> Option<String> {
    let left = expires_at.duration_since(SystemTime::now()).unwrap_or_default();
    let when = match left.as_secs() / DAY.as_secs() {
        _ if left.is_zero() => "has expired".to_owned(),
        0 => "expires within a day".to_owned(),
        days => format!("expires in {days} days"),
    };
    (left < WARNING_PERIOD).then(|| {
        let path = path.display();
        format!("the certificate for {audience} ({path}) {when}: replace it, or the CA's; the node reloads the file without a restart")
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};

    use super::*;

    fn write(directory: &Path, name: &str, pem: &str) -> PathBuf {
        let path = directory.join(name);
        std::fs::write(&path, pem).expect("it is written");
        path
    }

    /// An authority that is valid until the beginning of a year.
    fn authority(year: i32) -> (Issuer<'static, KeyPair>, String) {
        let key = KeyPair::generate().expect("a key");
        let mut ca = CertificateParams::default();
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.not_after = date_time_ymd(year, 1, 1);
        let pem = ca.self_signed(&key).expect("a certificate").pem();
        (Issuer::new(ca, key), pem)
    }

    #[test]
    fn expiry_is_the_earlier_of_the_certificate_and_its_longest_lived_ca() {
        let directory = tempfile::tempdir().expect("a directory");
        let of_year = |year| date_time_ymd(year, 1, 1).unix_timestamp() as u64;
        let (issuer, ca) = authority(2040);
        let (_, older) = authority(2030);
        for (year, ca_pem, expected) in [
            (2035, ca.clone(), of_year(2035)),
            (2045, ca.clone(), of_year(2040)),
            // Two CAs during a rotation.
            (2035, format!("{older}{ca}"), of_year(2035)),
        ] {
            let key = KeyPair::generate().expect("a key");
            let mut own = CertificateParams::default();
            own.not_after = date_time_ymd(year, 1, 1);
            let own = own.signed_by(&key, &issuer).expect("a certificate").pem();
            let options = TlsOptions {
                peer_tls_cert: Some(write(directory.path(), "node.pem", &own)),
                peer_tls_key: Some(write(directory.path(), "node.key", &key.serialize_pem())),
                peer_tls_ca: Some(write(directory.path(), "ca.pem", &ca_pem)),
                ..TlsOptions::default()
            };
            let certificates = Certificates::new(&options).expect("they are sound");
            let [CertificateExpiry { audience: "nodes", expires_at: at, .. }] = certificates.expiries()[..] else {
                panic!("one is shown")
            };
            assert_eq!(at, UNIX_EPOCH + Duration::from_secs(expected));

            write(directory.path(), "node.pem", "half a file");
            assert!(certificates.reload_if_changed().is_err() && certificates.error().is_some());
            write(directory.path(), "node.pem", &own);
            assert!(certificates.reload().is_ok() && certificates.error().is_none(), "SIGHUP clears the error");
        }
    }

    #[test]
    fn certificate_of_version_1_is_refused_with_the_remedy() {
        const VERSION_3: [u8; 5] = [0xa0, 3, 2, 1, 2];
        let directory = tempfile::tempdir().expect("a directory");
        let key = KeyPair::generate().expect("a key");
        let mut der = CertificateParams::default().self_signed(&key).expect("a certificate").der().to_vec();
        let at = memchr::memmem::find(&der, &VERSION_3).expect("it names its version");
        der[at + VERSION_3.len() - 1] = 0;
        let text = data_encoding::BASE64_MIME.encode(&der);
        let pem = format!("-----BEGIN CERTIFICATE-----\n{text}-----END CERTIFICATE-----\n");
        let options = TlsOptions {
            tls_cert: Some(write(directory.path(), "own.pem", &pem)),
            tls_key: Some(write(directory.path(), "own.key", &key.serialize_pem())),
            ..TlsOptions::default()
        };
        let why = Certificates::new(&options).err().expect("it is refused").to_string();
        assert!(why.contains("version 1") && why.contains("-extfile"), "{why}");
    }

    #[test]
    fn expiry_warning_starts_30_days_ahead() {
        let expiry_of = |days: u64| CertificateExpiry {
            audience: "nodes",
            path: PathBuf::from("node.pem"),
            expires_at: SystemTime::now() + Duration::from_secs(days * DAY.as_secs() + 60),
        };
        assert_eq!(expiry_warning(&expiry_of(30)), None);
        assert!(expiry_warning(&expiry_of(29)).is_some_and(|text| text.contains("(node.pem) expires in 29 days: ")));
        assert!(expiry_warning(&expiry_of(0)).is_some_and(|text| text.contains("expires within a day")));
        let past = CertificateExpiry { expires_at: UNIX_EPOCH, ..expiry_of(0) };
        assert!(expiry_warning(&past).is_some_and(|text| text.contains("has expired")));
    }
}
