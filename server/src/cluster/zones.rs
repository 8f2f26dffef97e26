//! The lag to other zones, as the workers measure it.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use replica::{View, ZoneLag};

/// Each worker's last measurement.
#[derive(Default)]
pub(crate) struct ZoneLags(Mutex<BTreeMap<usize, BTreeMap<String, ZoneLag>>>);

impl ZoneLags {
    pub(crate) fn note(&self, worker: usize, lags: BTreeMap<String, ZoneLag>) {
        self.0.lock().insert(worker, lags);
    }

    /// Returns the lag to every zone. That to this node's own is zero.
    pub(crate) fn all<'v>(&self, view: &'v View) -> Vec<(&'v str, ZoneLag)> {
        let workers = self.0.lock();
        let of = |zone: &'v str| {
            let mut sum = ZoneLag::default();
            workers.values().filter_map(|lags| lags.get(zone)).for_each(|lag| sum.add(*lag));
            (zone, sum)
        };
        view.zones().into_iter().map(of).collect()
    }
}
