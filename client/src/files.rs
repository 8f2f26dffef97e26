//! The storage of a local copy.

use std::io;
use std::sync::{Arc, Mutex};

use crdt::hub::any_device::{AnyDevice, AnyStorage};
use crdt::hub::{Content, Secret};
use crdt::{Directory, Loaded, OpenError, Storage};

use crate::lock;

/// The locked directory of a copy. It stays locked while one device replaces another.
#[derive(Clone)]
pub(crate) struct Files {
    directory: Arc<Mutex<Directory>>,
    /// Whether a device starts empty, and replaces the contents with its first write.
    is_discarded: bool,
}

impl Files {
    pub(crate) fn new(directory: Directory) -> Self {
        Self { directory: Arc::new(Mutex::new(directory)), is_discarded: false }
    }

    pub(crate) fn open<C: Content + Send + 'static>(
        &self,
        is_discarded: bool,
    ) -> Result<Box<dyn AnyDevice>, OpenError> {
        C::open_device(AnyStorage(Box::new(Self { is_discarded, ..self.clone() })), random_secret)
    }
}

fn random_secret() -> io::Result<Secret> {
    let mut secret = Secret::default();
    Ok(getrandom::fill(&mut secret).map(|()| secret)?)
}

impl Storage for Files {
    fn load(&mut self) -> io::Result<Option<Loaded>> {
        if self.is_discarded { Ok(None) } else { lock(&self.directory).load() }
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        lock(&self.directory).append(bytes)
    }

    fn replace(&mut self, bytes: &[u8]) -> io::Result<()> {
        lock(&self.directory).replace(bytes)
    }

    fn name(&self) -> String {
        lock(&self.directory).name()
    }
}
