//! Latency histograms with fixed buckets, recorded without locks or allocations.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;

/// The upper bounds of the buckets, in microseconds. One more bucket holds the rest.
const BOUNDS_MICROS: [u64; 18] = [
    10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 10_000_000,
];

/// The sum in seconds, the count, and each bucket's upper bound in seconds with its own count.
type Snapshot = (f64, u64, Vec<(f64, u64)>);

/// Upper bounds in microseconds, with cumulative counts.
type CumulativeCounts = Vec<(u64, u64)>;

/// A latency histogram.
#[derive(Debug, Default)]
pub(crate) struct Histogram {
    /// Not cumulative: each counts the samples above the previous bound.
    buckets: [AtomicU64; BOUNDS_MICROS.len() + 1],
    sum_nanos: AtomicU64,
}

impl Histogram {
    /// Records one sample.
    pub(crate) fn note(&self, took: Duration) {
        let nanos = took.as_nanos() as u64;
        let bucket = BOUNDS_MICROS.partition_point(|bound| *bound * 1_000 < nanos);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    /// Returns the number of samples.
    #[must_use]
    pub(crate) fn count(&self) -> u64 {
        self.counts().sum()
    }

    /// Iterates over the number of samples in each bucket.
    fn counts(&self) -> impl Iterator<Item = u64> {
        self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed))
    }

    /// Takes a snapshot.
    fn snapshot(&self) -> Snapshot {
        let bounds = BOUNDS_MICROS.iter().map(|micros| *micros as f64 / 1e6).chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds.zip(self.counts()).collect();
        // Derived from the snapshot, so that concurrent samples cannot make the two disagree.
        let count = buckets.iter().map(|(_, count)| count).sum();
        (self.sum_nanos.load(Ordering::Relaxed) as f64 / 1e9, count, buckets)
    }
}

/// The command groups of `COMMAND DOCS`, each with a histogram. The last holds the rest.
const FAMILIES: [&str; 19] = [
    "bitmap",
    "cluster",
    "connection",
    "dot",
    "generic",
    "geo",
    "hash",
    "hyperloglog",
    "json",
    "list",
    "pubsub",
    "scripting",
    "server",
    "set",
    "sorted-set",
    "stream",
    "string",
    "transactions",
    "none",
];

/// A group of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Family(u8);

impl Family {
    /// The family of unknown commands.
    pub(crate) const NONE: Self = Self(FAMILIES.len() as u8 - 1);

    /// Returns the family of a group, at compile time.
    #[must_use]
    pub const fn of(group: &str) -> Self {
        let mut at = 0;
        while at < FAMILIES.len() {
            if is_same(FAMILIES[at].as_bytes(), group.as_bytes()) {
                return Self(at as u8);
            }
            at += 1;
        }
        panic!("unknown command group: add it to FAMILIES")
    }
}

/// Compares two byte strings in a `const` context.
pub(crate) const fn is_same(one: &[u8], other: &[u8]) -> bool {
    let mut at = 0;
    let mut is_same = one.len() == other.len();
    while is_same && at < one.len() {
        is_same = one[at] == other[at];
        at += 1;
    }
    is_same
}

/// Command latencies, by family.
#[derive(Debug, Default)]
pub(crate) struct Latencies([Histogram; FAMILIES.len()]);

impl Latencies {
    /// Records a command's latency, from reading it until its reply was ready.
    pub(crate) fn note(&self, family: Family, took: Duration) {
        self.0[usize::from(family.0)].note(took);
    }

    /// Returns each used family's count, and the cumulative counts at its non-empty buckets.
    pub(crate) fn histograms(&self) -> Vec<(&'static str, u64, CumulativeCounts)> {
        let of = |(family, histogram): (&&'static str, &Histogram)| {
            let mut sum = 0;
            let mut cumulative = Vec::new();
            let buckets = BOUNDS_MICROS.into_iter().chain([u64::MAX]).zip(histogram.counts());
            for (bound, count) in buckets.filter(|(_, count)| *count > 0) {
                sum += count;
                cumulative.push((bound, sum));
            }
            (sum > 0).then_some((*family, sum, cumulative))
        };
        FAMILIES.iter().zip(&self.0).filter_map(of).collect()
    }

    /// Returns the bucket counts of all families together.
    pub(crate) fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        for histogram in &self.0 {
            counts.0.iter_mut().zip(histogram.counts()).for_each(|(total, count)| *total += count);
        }
        counts
    }
}

/// A snapshot of bucket counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts([u64; BOUNDS_MICROS.len() + 1]);

impl Counts {
    /// Returns the number of samples since `earlier`, and how many exceeded `limit`, rounded up to a bucket bound.
    pub(crate) fn since(&self, earlier: &Self, limit: Duration) -> (u64, u64) {
        let first_slow = BOUNDS_MICROS.partition_point(|bound| u128::from(*bound) < limit.as_micros()) + 1;
        let deltas: Vec<u64> = self.0.iter().zip(&earlier.0).map(|(now, then)| now.saturating_sub(*then)).collect();
        (deltas.iter().sum(), deltas.iter().skip(first_slow).sum())
    }
}

/// A snapshot of histograms for Prometheus.
#[derive(Debug)]
pub(crate) struct HistogramCollector {
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    /// One per family, if there are several.
    snapshots: Vec<(Option<&'static str>, Snapshot)>,
}

impl HistogramCollector {
    pub(crate) fn one(name: &'static str, help: &'static str, histogram: &Histogram) -> Self {
        Self { name, help, snapshots: vec![(None, histogram.snapshot())] }
    }

    /// Snapshots the families that have samples.
    pub(crate) fn families(name: &'static str, help: &'static str, latencies: &Latencies) -> Self {
        let used = FAMILIES.iter().zip(&latencies.0).filter(|(_, histogram)| histogram.count() > 0);
        Self { name, help, snapshots: used.map(|(family, histogram)| (Some(*family), histogram.snapshot())).collect() }
    }
}

impl Collector for HistogramCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        if self.snapshots.is_empty() {
            return Ok(());
        }
        let mut metric =
            encoder.encode_descriptor(self.name, self.help, Some(&Unit::Seconds), MetricType::Histogram)?;
        for (family, (sum, count, buckets)) in &self.snapshots {
            match family {
                Some(family) => metric
                    .encode_family(&[("family", *family)])?
                    .encode_histogram::<NoLabelSet>(*sum, *count, buckets, None)?,
                None => metric.encode_histogram::<NoLabelSet>(*sum, *count, buckets, None)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{BOUNDS_MICROS, Family, Histogram};

    #[test]
    fn sample_is_counted_in_the_first_bucket_that_it_does_not_exceed() {
        let histogram = Histogram::default();
        for micros in [0, 10, 11, 1_000_000_000] {
            histogram.note(Duration::from_micros(micros));
        }
        let (sum, count, buckets) = histogram.snapshot();
        assert_eq!((sum, count), (1_000.000_021, 4));
        let counts: Vec<u64> = buckets.iter().map(|(_, count)| *count).collect();
        assert_eq!((counts[0], counts[1], counts[BOUNDS_MICROS.len()]), (2, 1, 1));
        assert!(buckets.windows(2).all(|pair| pair[0].0 < pair[1].0));
    }

    #[test]
    fn command_groups_map_to_distinct_families() {
        assert_ne!(Family::of("set"), Family::of("string"));
        assert_eq!(Family::of("none"), Family::NONE);
    }
}
