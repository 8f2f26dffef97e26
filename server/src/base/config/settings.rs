//! The settings that `CONFIG SET` changes while the node runs.

use std::collections::BTreeMap;
use std::fmt::{Display, Formatter};
use std::ops::RangeInclusive;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use clap::ValueEnum as _;
use parking_lot::Mutex;
use replica::Locality;

use crate::base::config::table::with_table;
use crate::base::config::units::Unit::{self, Bytes, BytesOrShare, Count, Switch};
use crate::base::config::units::{MICROSECONDS, MILLISECONDS, NEVER, PERCENT, SECONDS};
use crate::base::config::{EvictionPolicy, MAX_NAME_BYTES, MAX_VALUE_BYTES, ServeOptions};

/// A numeric setting that `CONFIG SET` can change.
pub(crate) struct Setting {
    /// The setting's name in `CONFIG GET` and `CONFIG SET`.
    pub name: &'static str,
    unit: Unit,
    range: RangeInclusive<u64>,
    default: u64,
    value: AtomicU64,
}

impl Setting {
    /// Returns the current value.
    #[must_use]
    pub(crate) fn get(&self) -> u64 {
        self.value.load(Ordering::Relaxed)
    }

    /// Parses and validates a new value, without applying it.
    ///
    /// # Errors
    /// A message for the client if the text is not a number in the valid range.
    pub(crate) fn parse(&self, text: &str) -> Result<u64, String> {
        self.unit.parse(text, &self.range).map_err(|takes| format!("{} {takes}", self.name))
    }

    /// Stores a value returned by [`Setting::parse`].
    pub(crate) fn set(&self, to: u64) {
        self.value.store(to, Ordering::Relaxed);
    }

    pub(crate) fn default_text(&self) -> String {
        self.format(self.default)
    }

    /// Formats a value as `CONFIG GET` shows it.
    pub(crate) fn format(&self, value: u64) -> String {
        match value {
            NEVER => "-1".to_owned(),
            PERCENT.. if self.unit == BytesOrShare => format!("{}%", value - PERCENT),
            _ => value.to_string(),
        }
    }
}

impl Display for Setting {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.format(self.get()))
    }
}

/// Declares [`Config`] from the rows of the table. The first rules give each row its field and the path to its flag.
macro_rules! declare_config {
    (node { $($node:tt)* } sync { $($sync:tt)* }) => { declare_config! { [] [] $($node)* [sync] $($sync)* } };
    ($done:tt $group:tt [sync] $($rows:tt)*) => { declare_config! { $done [sync] $($rows)* } };
    ($done:tt $group:tt $(#[$doc:meta])+ $flag:ident: $($rows:tt)*) => {
        declare_config! { $done $group $(#[$doc])+ $flag as $flag: $($rows)* }
    };
    (
        [$($done:tt)*] $group:tt
        $(#[$doc:meta])+ $flag:ident as $field:ident: $unit:expr, $name:literal, $default:expr, $range:expr; $($rows:tt)*
    ) => {
        declare_config! { [$($done)* { $(#[$doc])+ $field $group $flag $unit, $default, $range }] $group $($rows)* }
    };
    ([$({ $(#[$doc:meta])+ $field:ident [$($group:ident)?] $flag:ident $unit:expr, $default:expr, $range:expr })*] $last:tt) => {
        /// The settings that can change while the node runs.
        pub(crate) struct Config {
            $($(#[$doc])+ pub $field: Setting,)*
            eviction: AtomicU8,
            is_local: AtomicBool,
            /// The Redis settings that were given and have no effect here, with their values.
            ignored: Mutex<BTreeMap<String, String>>,
        }

        impl Config {
            pub(crate) fn new(options: &ServeOptions) -> Self {
                Self {
                    $($field: {
                        static NAME: LazyLock<String> = LazyLock::new(|| stringify!($flag).replace('_', "-"));
                        let value = options$(.$group)?.$flag.into();
                        Setting { name: &NAME, unit: $unit, range: $range, default: $default, value }
                    },)*
                    eviction: AtomicU8::new(options.maxmemory_policy as u8),
                    is_local: AtomicBool::new(options.locality == Locality::Zone),
                    ignored: Mutex::default(),
                }
            }

            /// Returns every numeric setting that `CONFIG SET` can change.
            pub(crate) fn all(&self) -> impl Iterator<Item = &Setting> {
                [$(&self.$field),*].into_iter()
            }
        }
    };
}

with_table!(declare_config! {});

impl Config {
    /// Returns the value of `maxmemory-policy`.
    #[must_use]
    pub(crate) fn eviction(&self) -> EvictionPolicy {
        EvictionPolicy::value_variants()[usize::from(self.eviction.load(Ordering::Relaxed))]
    }

    /// Returns the value of `maxmemory-clients` in bytes.
    pub(crate) fn clients_limit_bytes(&self) -> u64 {
        let value = self.clients_bytes.get();
        value.checked_sub(PERCENT).map_or(value, |percent| self.max_memory.get() / 100 * percent)
    }

    /// Returns whether keyspace notifications are those of this node alone. Cluster clients subscribe at every node.
    pub(crate) fn notifies_locally(&self) -> bool {
        self.notify_local.get() > 0 || self.announce_cluster.get() > 0
    }

    pub(crate) fn set_eviction(&self, policy: EvictionPolicy) {
        self.eviction.store(policy as u8, Ordering::Relaxed);
    }

    /// Returns the locality of requests for which neither the client nor a bucket chooses one.
    #[must_use]
    pub(crate) fn locality(&self) -> Locality {
        if self.is_local.load(Ordering::Relaxed) { Locality::Zone } else { Locality::Cluster }
    }

    pub(crate) fn set_locality(&self, locality: Locality) {
        self.is_local.store(locality == Locality::Zone, Ordering::Relaxed);
    }

    /// Accepts Redis settings that have no effect here, and logs those that were not given before.
    pub(crate) fn ignore(&self, settings: impl IntoIterator<Item = (String, String)>) {
        let mut ignored = self.ignored.lock();
        let is_new = |(name, value): (String, String)| ignored.insert(name.clone(), value).is_none().then_some(name);
        let new: Vec<String> = settings.into_iter().filter_map(is_new).collect();
        if !new.is_empty() {
            tracing::info!("these Redis settings have no effect in Dotted: {}", new.join(", "));
        }
    }

    /// Returns the settings that [`Config::ignore`] has accepted.
    pub(crate) fn ignored(&self) -> BTreeMap<String, String> {
        self.ignored.lock().clone()
    }
}
