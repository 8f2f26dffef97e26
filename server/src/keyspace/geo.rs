//! Locations encoded as sorted set scores, as in Redis. Interleaving 26 bits each of latitude and longitude gives an
//! integer below 2^52, which a double holds exactly. (A geohash is Morton order on the plate carrée; the latitude range
//! is that of Web Mercator.)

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
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Place {
    /// East of Greenwich.
    pub longitude: f64,
    /// North of the equator.
    pub latitude: f64,
}

impl Place {
    /// Creates a location, if it is in the range that a score can encode.
    #[must_use]
    pub fn new(longitude: f64, latitude: f64) -> Option<Self> {
        (LONGITUDES.contains(longitude) && LATITUDES.contains(latitude)).then_some(Self { longitude, latitude })
    }

    /// Encodes the location as a score.
    #[must_use]
    pub fn score(self) -> u64 {
        self.interleaved(LATITUDES)
    }

    /// Decodes a score to the centre of its cell.
    #[must_use]
    pub fn of_score(score: f64) -> Self {
        let bits = score as u64;
        Self { longitude: LONGITUDES.center(even_bits(bits >> 1)), latitude: LATITUDES.center(even_bits(bits)) }
    }

    /// Returns the standard geohash.
    #[must_use]
    pub fn hash(self) -> String {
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
    pub fn distance_m(self, to: Self) -> f64 {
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
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Area {
    /// A circle, by its radius in metres.
    Circle(f64),
    /// A box, by its width and height in metres.
    Box(f64, f64),
}

impl Area {
    /// Returns a location's distance from the centre, if it is inside the area.
    #[must_use]
    pub fn distance_m(self, center: Place, to: Place) -> Option<f64> {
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

/// Puts a zero before each of the lower 32 bits.
fn spread(bits: u64) -> u64 {
    (0..32).fold(0, |all, at| all | (bits >> at & 1) << (2 * at))
}

/// Packs the even-numbered bits.
fn even_bits(bits: u64) -> u64 {
    (0..32).fold(0, |all, at| all | (bits >> (2 * at) & 1) << at)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Palermo and Catania, as Redis' documentation has them.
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
