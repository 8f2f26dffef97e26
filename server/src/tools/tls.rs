//! TLS settings of the tools, for `rediss://` addresses.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use crate::base::error::Error;
use crate::base::net::tls;

/// The TLS flags of a tool: the CA that it trusts, and its client certificate.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Trust {
    /// The CA certificate that verifies the server (PEM). Required with rediss://.
    #[arg(long, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// The client certificate to present, if the server requires one (PEM).
    #[arg(long, value_name = "FILE", requires_all = ["tls_key", "tls_ca"])]
    pub tls_cert: Option<PathBuf>,
    /// The private key for --tls-cert (PEM).
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// The name in the server's certificate [default: the host in its address].
    #[arg(long, value_name = "NAME", requires = "tls_ca")]
    pub tls_name: Option<String>,
}

impl Trust {
    /// Returns the TLS configuration for a host, and the name that its certificate must have.
    pub(super) fn config_for(&self, host: &str) -> Result<(Arc<ClientConfig>, ServerName<'static>), Error> {
        let url = || format!("rediss://{host}");
        let Some(ca) = &self.tls_ca else {
            let why =
                "give the server's CA certificate with --tls-ca FILE (or --from-tls-ca for the source of an import)";
            return Err(Error::Setting(url(), why.to_owned()));
        };
        let own = self.tls_cert.as_deref().zip(self.tls_key.as_deref());
        let name = self.tls_name.as_deref().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name).map_err(|why| Error::Setting(url(), why.to_string()))?;
        Ok((Arc::new(tls::client_config(ca, own)?), name))
    }
}
