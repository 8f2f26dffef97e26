//! The async forms of the methods that wait for the disk.

use crdt::Edit;
use crdt::hub::{Content, DeviceError};
use crdt::prelude::EditError;

use crate::document::Document;
use crate::transport::unblocked;

/// These run on tokio's blocking pool. Once a future was polled, its change is made even if the future is dropped.
impl<C: Content + 'static> Document<C> {
    async fn unblocked<T: Send + 'static>(&self, work: impl FnOnce(Self) -> T + Send + 'static) -> T {
        let document = self.clone();
        unblocked(move || work(document)).await
    }

    /// Like [`Self::edit`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub async fn edit_async<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Edit<'_, C::Value>) -> Result<T, EditError> + Send + 'static,
    ) -> Result<T, DeviceError> {
        self.unblocked(move |document| document.edit(change)).await
    }

    /// Like [`Self::try_edit`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::try_edit`].
    pub async fn try_edit_async<T: Send + 'static, E: From<EditError> + From<DeviceError> + Send + 'static>(
        &self,
        change: impl FnOnce(&mut Edit<'_, C::Value>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        self.unblocked(move |document| document.try_edit(change)).await
    }

    /// Like [`Self::edit_in_group`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::edit_in_group`].
    pub async fn edit_in_group_async<T: Send + 'static>(
        &self,
        group: &str,
        change: impl FnOnce(&mut Edit<'_, C::Value>) -> Result<T, EditError> + Send + 'static,
    ) -> Result<T, DeviceError> {
        let group = group.to_owned();
        self.unblocked(move |document| document.edit_in_group(&group, change)).await
    }

    /// Like [`Self::dismiss_rejected`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::dismiss_rejected`].
    pub async fn dismiss_rejected_async(&self, id: &str) -> Result<bool, DeviceError> {
        let id = id.to_owned();
        self.unblocked(move |document| document.dismiss_rejected(&id)).await
    }

    /// Like [`Self::reject_unsent`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::reject_unsent`].
    pub async fn reject_unsent_async(&self, reason: &str) -> Result<bool, DeviceError> {
        let reason = reason.to_owned();
        self.unblocked(move |document| document.reject_unsent(&reason)).await
    }

    /// Like [`Self::undo`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::undo`].
    pub async fn undo_async(&self) -> Result<bool, DeviceError> {
        self.unblocked(move |document| document.undo()).await
    }

    /// Like [`Self::redo`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::redo`].
    pub async fn redo_async(&self) -> Result<bool, DeviceError> {
        self.unblocked(move |document| document.redo()).await
    }

    /// Like [`Self::migrate`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::migrate`].
    pub async fn migrate_async(
        &self,
        name: &str,
        change: impl FnOnce(&C::Value, &mut Edit<'_, C::Value>) -> Result<(), EditError> + Send + 'static,
    ) -> Result<bool, DeviceError> {
        let name = name.to_owned();
        self.unblocked(move |document| document.migrate(&name, change)).await
    }

    /// Like [`Self::migrate_or_rerun`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::migrate_or_rerun`].
    pub async fn migrate_or_rerun_async(
        &self,
        name: &str,
        change: impl FnOnce(&C::Value, &mut Edit<'_, C::Value>) -> Result<(), EditError> + Send + 'static,
    ) -> Result<bool, DeviceError> {
        let name = name.to_owned();
        self.unblocked(move |document| document.migrate_or_rerun(&name, change)).await
    }

    /// Like [`Self::initialize`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::initialize`].
    pub async fn initialize_async(
        &self,
        change: impl Fn(&mut Edit<'_, C::Value>) -> Result<(), EditError> + Send + 'static,
    ) -> Result<bool, DeviceError> {
        self.unblocked(move |document| document.initialize(change)).await
    }

    /// Like [`Self::show_defaults`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::show_defaults`].
    pub async fn show_defaults_async(
        &self,
        change: impl Fn(&mut Edit<'_, C::Value>) -> Result<(), EditError> + Send + 'static,
    ) -> Result<bool, DeviceError> {
        self.unblocked(move |document| document.show_defaults(change)).await
    }

    /// Like [`Self::reset`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::reset`].
    pub async fn reset_async(&self) -> Result<(), DeviceError> {
        self.unblocked(move |document| document.reset()).await
    }

    /// Like [`Self::delete`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::delete`].
    pub async fn delete_async(&self) -> Result<(), DeviceError> {
        self.unblocked(move |document| document.delete()).await
    }

    /// Like [`Self::undelete`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::undelete`].
    pub async fn undelete_async(&self) -> Result<bool, DeviceError> {
        self.unblocked(move |document| document.undelete()).await
    }
}
