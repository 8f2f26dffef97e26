//! Redis glob patterns: `*`, `?`, `[a-z]`, `[^x]`, and `\` to escape a character.

/// The longest pattern that a client may search with: a key of the greatest length, with every byte escaped.
pub(crate) const MAX_PATTERN_BYTES: usize = 32 * 1024;
/// Backtracking may repeat this many steps, and some more for each byte of the text.
const FREE_STEPS: usize = 4_096;
const STEPS_PER_BYTE: usize = 16;

/// Returns whether the whole text matches the pattern. O(pattern x text / 64) at worst, without recursion.
#[must_use]
pub(crate) fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut p, mut t) = (0, 0);
    let mut star: Option<(usize, usize)> = None;
    let mut steps_left = FREE_STEPS + STEPS_PER_BYTE * text.len();
    while t < text.len() || p < pattern.len() {
        if pattern.get(p) == Some(&b'*') {
            star = Some((p, t));
            p += 1;
            continue;
        }
        if t < text.len()
            && let Some(used) = match_byte(&pattern[p..], text[t])
        {
            (p, t) = (p + used, t + 1);
            continue;
        }
        match star {
            Some((at, from)) if from < text.len() => {
                let steps = p - at + token_len(&pattern[p..]);
                if steps > steps_left {
                    return matches_by_bits(&pattern[at..], &text[from..]);
                }
                steps_left -= steps;
                star = Some((at, from + 1));
                (p, t) = (at + 1, from + 1);
            }
            _ => return false,
        }
    }
    true
}

/// Returns the number of pattern bytes that one character consumes, if it matches.
fn match_byte(pattern: &[u8], byte: u8) -> Option<usize> {
    match pattern {
        [] => None,
        [b'?', ..] => Some(1),
        [b'\\', escaped, ..] => (*escaped == byte).then_some(2),
        [b'[', rest @ ..] => {
            let (is_match, used) = match_class(rest, byte);
            is_match.then_some(used + 1)
        }
        [literal, ..] => (*literal == byte).then_some(1),
    }
}

/// Returns whether a byte is in the class whose `[` precedes `rest`, and the length of the rest of the class.
fn match_class(rest: &[u8], byte: u8) -> (bool, usize) {
    let negated = rest.first() == Some(&b'^');
    let mut at = usize::from(negated);
    let mut found = false;
    loop {
        match &rest[at.min(rest.len())..] {
            [] | [b']', ..] => break,
            [b'\\', escaped, ..] => {
                found |= *escaped == byte;
                at += 2;
            }
            [low, b'-', high, ..] if *high != b']' => {
                found |= (*low.min(high)..=*low.max(high)).contains(&byte);
                at += 3;
            }
            [literal, ..] => {
                found |= *literal == byte;
                at += 1;
            }
        }
    }
    (found != negated, (at + 1).min(rest.len()))
}

/// Returns the length of a pattern's first element.
fn token_len(pattern: &[u8]) -> usize {
    match pattern {
        [] => 0,
        [b'\\', _, ..] => 2,
        [b'[', rest @ ..] => 1 + match_class(rest, 0).1,
        _ => 1,
    }
}

/// Matches without backtracking. Bit `n` of the state says that the text so far matches the first `n` elements, stars aside.
fn matches_by_bits(mut pattern: &[u8], text: &[u8]) -> bool {
    let words = pattern.len() / 64 + 1;
    let mut stars = vec![0_u64; words];
    let mut tokens = Vec::new();
    while !pattern.is_empty() {
        let token;
        (token, pattern) = pattern.split_at(token_len(pattern));
        if token == b"*" {
            stars[tokens.len() / 64] |= 1 << (tokens.len() % 64);
        } else {
            tokens.push(token);
        }
    }
    // For each byte that occurs, the elements that accept it.
    let mut accepting = vec![Vec::new(); 256];
    let mut state = vec![0_u64; words];
    state[0] = 1;
    for byte in text {
        let accepting = &mut accepting[usize::from(*byte)];
        if accepting.is_empty() {
            accepting.resize(words, 0_u64);
            for (at, token) in tokens.iter().enumerate() {
                accepting[at / 64] |= u64::from(match_byte(token, *byte).is_some()) << (at % 64);
            }
        }
        let mut carry = 0;
        for ((word, accepting), stars) in state.iter_mut().zip(&*accepting).zip(&stars) {
            let advancing = *word & accepting;
            *word = advancing << 1 | carry | *word & stars;
            carry = advancing >> 63;
        }
    }
    state[tokens.len() / 64] >> (tokens.len() % 64) & 1 == 1
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn patterns_match_as_in_redis() {
        let yes = [
            ("*", ""),
            ("a*c", "abbc"),
            ("h?llo", "hello"),
            ("h[ae]llo", "hallo"),
            ("h[^e]llo", "hallo"),
            ("[a-c]x", "bx"),
            ("\\*", "*"),
            ("**a", "ba"),
            ("a*b*c", "aXbYbc"),
        ];
        let no = [
            ("", "a"),
            ("a*c", "abd"),
            ("h?llo", "hllo"),
            ("h[^e]llo", "hello"),
            ("[a-c]x", "dx"),
            ("\\*", "a"),
            ("a", "aa"),
        ];
        for (pattern, text) in yes {
            assert!(matches(pattern.as_bytes(), text.as_bytes()), "{pattern} {text}");
        }
        for (pattern, text) in no {
            assert!(!matches(pattern.as_bytes(), text.as_bytes()), "{pattern} {text}");
        }
    }

    #[test]
    fn matching_by_bits_agrees_with_backtracking() {
        for seed in seeds::range(20_000) {
            let mut rng = fastrand::Rng::with_seed(seed);
            // The common start moves the rest across the end of a word.
            let start = vec![b'a'; rng.usize(58..66)];
            let mut draw = |letters: &[u8]| {
                let rest: Vec<u8> = (0..rng.usize(..7)).map(|_| letters[rng.usize(..letters.len())]).collect();
                [&start[..], &rest].concat()
            };
            let pattern = draw(b"aab***?[]^-\\");
            let text = draw(b"aab");
            assert_eq!(super::matches_by_bits(&pattern, &text), super::matches(&pattern, &text), "seed {seed}");
        }
    }
}
