//! Reloads the certificates, the ACL file and the keys for device tokens on SIGHUP.

use std::sync::Arc;

use crate::access::Load;
use crate::admin::users::load_acl_file;
use crate::base::error::Error;
use crate::base::os::signals::Hangups;
use crate::documents;
use crate::pipeline::Host;

fn reload(node: &Arc<Host>) {
    match node.certificates.reload() {
        Ok(true) => tracing::info!("SIGHUP: reloaded the certificates"),
        Ok(false) if node.options.aclfile.is_none() && node.options.sync.sync_keys.is_none() => {
            tracing::info!("SIGHUP: there are no certificates and no ACL file to reload")
        }
        Ok(false) => {}
        Err(why) => tracing::error!("SIGHUP: keeping the current certificates: {why}"),
    }
    match node.options.aclfile.as_ref().map(|_| load_acl_file(node, Load::Changes)) {
        Some(Ok(())) => tracing::info!("SIGHUP: reloaded the ACL file"),
        Some(Err(why)) => tracing::error!("SIGHUP: keeping the current users: {why}"),
        None => {}
    }
    match node.options.sync.sync_keys.as_ref().map(|path| documents::state(node).tokens.keys.load(path)) {
        Some(Ok(())) => tracing::info!("SIGHUP: reloaded the sync keys"),
        Some(Err(why)) => tracing::error!("SIGHUP: keeping the current sync keys: {why}"),
        None => {}
    }
}

impl Hangups {
    /// Reloads the node's files at each SIGHUP, on a thread of its own.
    ///
    /// # Errors
    /// [`Error::Thread`] if the thread cannot be started.
    pub(crate) fn reload(mut self, node: Arc<Host>) -> Result<(), Error> {
        let wait = move || {
            while self.runtime.block_on(self.signal.recv()).is_some() {
                reload(&node);
            }
        };
        std::thread::Builder::new().name("reload".to_owned()).spawn(wait).map(drop).map_err(Error::Thread)
    }
}
