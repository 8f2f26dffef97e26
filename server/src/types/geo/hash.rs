//! Locations encoded as sorted set scores, as in Redis. Interleaving 26 bits each of latitude and longitude gives an
//! integer below 2^52, which a double holds exactly. (A geohash is Morton order on the plate carrée; the latitude range
//! is that of Web Mercator.)

use std::ops::Range;

/// The Earth's radius that Redis uses, in metres.
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// The bits per coordinate.
const BITS: u32 = 26;
const LONGITUDES: Span = Span { min: -180.0, max: 180.0 };
const LATITUDES: Span = Span { min: -85.051_128_78, max: 85.051_128_78 };
/// The latitude range of a standard geohash.
const ALL_LATITUDES: Span = Span { min: -90.0, max: 90.0 };
const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
/// The length of a geohash. Its last character stands for bits that a score lacks.
const HASH_CHARACTERS: u32 = 11;

/// A range of coordinates.
#[derive(Clone, Copy)]
struct Span {
    min: f64,
    max: f64,
}

impl Span {
    fn contains(self, at: f64) -> bool {
        (self.min..=self.max).contains(&at)
    }

    /// Returns the index of the coordinate among the 2^26 cells.
    fn cell(self, at: f64) -> u64 {
        let share = (at - self.min) / (self.max - self.min);
        // The maximum falls beyond the last cell, as in Redis.
        (share * f64::from(1_u32 << BITS)) as u64
    }

    /// The middle of a cell.
    fn center(self, cell: u64) -> f64 {
        let cells = f64::from(1_u32 << BITS);
        let scale = self.max - self.min;
        let edge = |cell: u64| self.min + (cell as f64 / cells) * scale;
        let middle = (edge(cell) + edge(cell + 1)) / 2.0;
        middle.clamp(self.min, self.max)
    }
}

/// A location, in degrees.
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Place {
    /// East of Greenwich.
    pub longitude: f64,
    /// North of the equator.
    pub latitude: f64,
}

impl Place {
    /// Creates a location, if it is in the range that a score can encode.
    #[must_use]
    pub(crate) fn new(longitude: f64, latitude: f64) -> Option<Self> {
        (LONGITUDES.contains(longitude) && LATITUDES.contains(latitude)).then_some(Self { longitude, latitude })
    }

    /// Encodes the location as a score.
    #[must_use]
    pub(crate) fn score(self) -> u64 {
        self.interleaved(LATITUDES)
    }

    /// Decodes a score to the centre of its cell.
    #[must_use]
    pub(crate) fn of_score(score: f64) -> Self {
        let bits = score as u64;
        Self { longitude: LONGITUDES.center(even_bits(bits >> 1)), latitude: LATITUDES.center(even_bits(bits)) }
    }

    /// Returns the standard geohash.
    #[must_use]
    pub(crate) fn hash(self) -> String {
        let bits = self.interleaved(ALL_LATITUDES);
        let character = |at: u32| match 2 * BITS >= (at + 1) * 5 {
            true => ALPHABET[(bits >> (2 * BITS - (at + 1) * 5)) as usize & 31],
            false => ALPHABET[0],
        };
        (0..HASH_CHARACTERS).map(|at| char::from(character(at))).collect()
    }

    fn interleaved(self, latitudes: Span) -> u64 {
        spread(latitudes.cell(self.latitude)) | spread(LONGITUDES.cell(self.longitude)) << 1
    }

    /// Returns the great-circle distance in metres, by the haversine formula.
    #[must_use]
    pub(crate) fn distance_m(self, to: Self) -> f64 {
        let v = ((to.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if v == 0.0 {
            return self.latitude_distance_m(to);
        }
        let [from, upto] = [self.latitude, to.latitude].map(f64::to_radians);
        let u = ((upto - from) / 2.0).sin();
        2.0 * EARTH_RADIUS_M * (u * u + from.cos() * upto.cos() * v * v).sqrt().asin()
    }

    fn latitude_distance_m(self, to: Self) -> f64 {
        EARTH_RADIUS_M * (to.latitude.to_radians() - self.latitude.to_radians()).abs()
    }
}

/// A search area around a location.
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Area {
    /// A circle, by its radius in metres.
    Circle(f64),
    /// A box, by its width and height in metres.
    Box(f64, f64),
}

impl Area {
    /// Returns disjoint ranges of scores, in order, that contain every location of the area.
    pub(crate) fn score_ranges(self, center: Place) -> Vec<Range<u64>> {
        const CELLS: i64 = 1 << BITS;
        let (half_width_m, half_height_m) = match self {
            Area::Circle(radius_m) => (radius_m, radius_m),
            Area::Box(width_m, height_m) => (width_m / 2.0, height_m / 2.0),
        };
        let half_height = (half_height_m / EARTH_RADIUS_M).to_degrees();
        // By the haversine formula, at the latitude where a degree of longitude is shortest.
        let least_cosine = (center.latitude.abs() + half_height).min(LATITUDES.max).to_radians().cos();
        let half_angle = (half_width_m / EARTH_RADIUS_M / 2.0).min(std::f64::consts::FRAC_PI_2);
        let half_width = 2.0 * (half_angle.sin() / least_cosine).min(1.0).asin().to_degrees();

        // One cell more on each side makes up for rounding.
        let cells = |span: Span, at: f64, half: f64| {
            let reach = span.cell(span.min + half.min(span.max - span.min)).cast_signed() + 2;
            [-reach, reach].map(|step| span.cell(at).cast_signed().min(CELLS) + step)
        };
        let [west, east] = cells(LONGITUDES, center.longitude, half_width);
        let [south, north] = cells(LATITUDES, center.latitude, half_height).map(|cell| cell.clamp(0, CELLS - 1));
        // Up to five squares in each direction cover them, and each square is one range.
        let shift = ((east - west).max(north - south).ilog2() - 1).min(BITS);
        let mut starts = Vec::new();
        for column in west >> shift..=east >> shift {
            let longitude = spread((column << shift).rem_euclid(CELLS) as u64);
            starts.extend((south >> shift..=north >> shift).map(|row| longitude << 1 | spread((row << shift) as u64)));
        }
        starts.sort_unstable();
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for start in starts {
            let end = start + (1 << (2 * shift));
            match ranges.last_mut().filter(|last| last.end >= start) {
                Some(last) => last.end = end,
                None => ranges.push(start..end),
            }
        }
        // The greatest longitude and latitude fall beyond the last cell.
        ranges.push(1 << (2 * BITS)..u64::MAX);
        ranges
    }

    /// Returns a location's distance from the centre, if it is inside the area.
    #[must_use]
    pub(crate) fn distance_m(self, center: Place, to: Place) -> Option<f64> {
        let distance_m = center.distance_m(to);
        let is_within = match self {
            Area::Circle(radius_m) => distance_m <= radius_m,
            Area::Box(width_m, height_m) => {
                let beside = Place { longitude: center.longitude, latitude: to.latitude };
                to.latitude_distance_m(center) <= height_m / 2.0 && to.distance_m(beside) <= width_m / 2.0
            }
        };
        is_within.then_some(distance_m)
    }
}

/// Masks of every other group of 1, 2, 4 and up to 32 bits.
const GROUPS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0xffff_ffff,
];

/// Puts a zero before each of the lower 32 bits.
fn spread(bits: u64) -> u64 {
    (0..5).rev().fold(bits & GROUPS[5], |bits, step| (bits | bits << (1 << step)) & GROUPS[step])
}

/// Packs the even-numbered bits.
fn even_bits(bits: u64) -> u64 {
    (0..5).fold(bits & GROUPS[0], |bits, step| (bits | bits >> (1 << step)) & GROUPS[step + 1])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Palermo and Catania, as Redis' documentation has them.
    #[test]
    fn score_ranges_contain_every_location_of_their_area() {
        let rng = &mut fastrand::Rng::with_seed(1);
        let mut hits = 0;
        for _ in 0..2_000 {
            let mut near = |at: f64, degrees: f64| at + (2.0 * rng.f64() - 1.0) * degrees;
            // Many centres are on the date line, or at the last latitude.
            let center = Place {
                longitude: near(0.0, 250.0).clamp(-180.0, 180.0),
                latitude: near(0.0, 100.0).clamp(LATITUDES.min, LATITUDES.max),
            };
            let metres = 10_f64.powf(near(4.0, 4.0));
            for area in [Area::Circle(metres), Area::Box(near(metres, metres), near(metres, metres))] {
                let ranges = area.score_ranges(center);
                assert!(ranges.len() <= 26 && ranges.is_sorted_by(|one, next| one.end <= next.start));
                for _ in 0..30 {
                    let degrees = metres / 100_000.0;
                    let longitude = (near(center.longitude, degrees / center.latitude.to_radians().cos()) + 180.0)
                        .rem_euclid(360.0)
                        - 180.0;
                    let score = Place {
                        longitude,
                        latitude: near(center.latitude, degrees).clamp(LATITUDES.min, LATITUDES.max),
                    }
                    .score();
                    if area.distance_m(center, Place::of_score(score as f64)).is_some() {
                        hits += 1;
                        assert!(
                            ranges.iter().any(|range| range.contains(&score)),
                            "{area:?} around {center:?}: {score}"
                        );
                    }
                }
            }
        }
        assert!(hits > 20_000, "{hits}");
    }

    #[test]
    fn scores_geohashes_and_distances_match_redis() {
        let palermo = Place::new(13.361389, 38.115556).expect("a place");
        let catania = Place::new(15.087269, 37.502669).expect("a place");
        assert_eq!((palermo.score(), catania.score()), (3_479_099_956_230_698, 3_479_447_370_796_909));
        let [palermo, catania] = [palermo, catania].map(|place| Place::of_score(place.score() as f64));
        assert_eq!((palermo.hash().as_str(), catania.hash().as_str()), ("sqc8b49rny0", "sqdtr74hyu0"));
        assert_eq!(format!("{:.4}", palermo.distance_m(catania)), "166274.1516");
    }

    #[test]
    fn location_round_trips_through_its_score_within_a_metre() {
        for seed in seeds::range(1_000) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let longitude = rng.f64() * 360.0 - 180.0;
            let place = Place::new(longitude, rng.f64() * 170.0 - 85.0).expect("a place");
            let again = Place::of_score(place.score() as f64);
            assert_eq!(again.score(), place.score());
            assert!(again.distance_m(place) < 1.0, "{place:?}");
        }
        assert_eq!(Place::new(180.1, 0.0), None);
        assert_eq!(Place::new(0.0, f64::NAN), None);
    }
}
