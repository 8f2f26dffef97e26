//! The byte formats of `causal` and `crdt` at the released commit 617f1f0.
//!
//! Each crate's format test decodes every vector of its `format/vectors.json`, and encodes it to the same bytes. This
//! test holds that no vector of the release has been changed or dropped from there.

#[test]
fn every_released_vector_is_still_tested() {
    let files = [
        (include_str!("../../released/617f1f0-causal.json"), include_str!("../../../causal/format/vectors.json")),
        (include_str!("../../released/617f1f0-crdt.json"), include_str!("../../../crdt/format/vectors.json")),
    ];
    for (released, current) in files {
        let vectors = released.lines().map(|line| line.trim_end_matches(','));
        vectors.for_each(|vector| assert!(current.contains(vector), "{vector}"));
    }
}
