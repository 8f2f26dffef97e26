//! The byte formats of the releases 617f1f0, 9bbccc8 and f53710d.
//!
//! The format tests of `causal` and `crdt` decode every vector in their `format` folders, and encode it to the same bytes.
//! This test holds that no vector of a release has been changed or dropped from there. The later two added only those of apps.

#[test]
fn every_released_format_vector_is_still_in_the_current_vector_files() {
    let files = [
        (include_str!("../../released/617f1f0-causal.json"), include_str!("../../../causal/format/vectors.json")),
        (include_str!("../../released/617f1f0-crdt.json"), include_str!("../../../crdt/format/vectors.json")),
        (include_str!("../../released/9bbccc8-apps.txt"), include_str!("../../../crdt/format/app-vectors.txt")),
        (include_str!("../../released/f53710d-apps.txt"), include_str!("../../../crdt/format/app-vectors.txt")),
    ];
    for (released, current) in files {
        let vectors = released.lines().map(|line| line.trim_end_matches(','));
        vectors.for_each(|vector| assert!(current.contains(vector), "{vector}"));
    }
}
