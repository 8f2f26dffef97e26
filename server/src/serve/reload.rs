//! Reloads the certificates, the ACL file and the keys for device tokens on SIGHUP.

use std::sync::Arc;

use crate::acl::Load;
use crate::error::Error;
use crate::node::Node;
use crate::os::signals::Hangups;

fn reload(node: &Arc<Node>) {
    match node.certificates.reload() {
        Ok(true) => tracing::info!("SIGHUP: reloaded the certificates"),
        Ok(false) if node.options.aclfile.is_none() && node.options.sync.sync_keys.is_none() => {
            tracing::info!("SIGHUP: there are no certificates and no ACL file to reload")
        }
        Ok(false) => {}
        Err(why) => tracing::error!("SIGHUP: keeping the current certificates: {why}"),
    }
    match node.options.aclfile.as_ref().map(|_| node.load_acl_file(Load::Changes)) {
        Some(Ok(())) => tracing::info!("SIGHUP: reloaded the ACL file"),
        Some(Err(why)) => tracing::error!("SIGHUP: keeping the current users: {why}"),
        None => {}
    }
    match node.options.sync.sync_keys.as_ref().map(|path| node.sync.tokens.keys.load(path)) {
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
    pub fn reload(mut self, node: Arc<Node>) -> Result<(), Error> {
        let wait = move || {
            while self.runtime.block_on(self.signal.recv()).is_some() {
                reload(&node);
            }
        };
        std::thread::Builder::new().name("reload".to_owned()).spawn(wait).map(drop).map_err(Error::Thread)
    }
}
