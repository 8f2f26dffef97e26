//! Orders the functions of a WebAssembly module so that similar ones are close, which gzip's small window rewards.

use std::collections::{BTreeSet, HashMap, VecDeque};

const IMPORT_SECTION: u8 = 2;
const CODE_SECTION: u8 = 10;
/// Functions are compared by their substrings of this length, except those that this many functions have.
const SHINGLE_BYTES: usize = 8;
const COMMON: usize = 40;
/// The next function is the one that is most like so many bytes before it.
const WINDOW_BYTES: usize = 12_000;

fn take_number(bytes: &mut &[u8]) -> Option<usize> {
    let number = bytes.split_off(..=bytes.iter().position(|byte| *byte < 0x80)?)?;
    Some(number.iter().rev().fold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f)))
}

fn take_counted<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
    let length = take_number(bytes)?;
    bytes.split_off(..length)
}

fn number(value: usize) -> Vec<u8> {
    if value < 0x80 { vec![value as u8] } else { [vec![value as u8 | 0x80], number(value >> 7)].concat() }
}

fn counted(bytes: &[u8]) -> Vec<u8> {
    [&number(bytes.len()), bytes].concat()
}

/// Returns the indexes of the functions in their new order.
fn order(bodies: &[&[u8]]) -> Vec<usize> {
    let mut holders: HashMap<&[u8], BTreeSet<usize>> = HashMap::new();
    for (index, body) in bodies.iter().enumerate() {
        body.windows(SHINGLE_BYTES).for_each(|shingle| _ = holders.entry(shingle).or_default().insert(index));
    }
    let shingles: Vec<BTreeSet<&[u8]>> = bodies.iter().map(|body| body.windows(SHINGLE_BYTES).collect()).collect();
    let (mut counts, mut scores) = (HashMap::<&[u8], i64>::new(), vec![0; bodies.len()]);
    // Counts the shingles of a function as it enters or leaves the window.
    let mut count = |index: usize, step: i64, scores: &mut [i64]| {
        for shingle in shingles[index].iter().filter(|shingle| holders[**shingle].len() < COMMON) {
            let in_window = counts.entry(shingle).or_default();
            *in_window += step;
            if *in_window == step.max(0) {
                holders[shingle].iter().for_each(|holder| scores[*holder] += step);
            }
        }
    };
    let (mut left, mut window, mut ordered) = ((0..bodies.len()).collect::<Vec<_>>(), VecDeque::new(), Vec::new());
    while let Some(at) =
        (0..left.len()).max_by_key(|at| (scores[left[*at]] << 20) / (shingles[left[*at]].len() as i64 + 20))
    {
        let next = left.swap_remove(at);
        ordered.push(next);
        window.push_back(next);
        count(next, 1, &mut scores);
        while window.len() > 1 && window.iter().map(|index| bodies[*index].len()).sum::<usize>() > WINDOW_BYTES {
            window.pop_front().into_iter().for_each(|oldest| count(oldest, -1, &mut scores));
        }
    }
    ordered
}

/// Returns a module without names, with a name for each function that sorts in the new order. It may import only functions.
pub(crate) fn with_ordered_names(module: &[u8]) -> Option<Vec<u8>> {
    let (mut sections, mut imports, mut bodies) = (module.get(8..)?, 0, Vec::new());
    while let Some(id) = sections.split_off_first() {
        let mut section = take_counted(&mut sections)?;
        match *id {
            IMPORT_SECTION => imports = take_number(&mut section)?,
            CODE_SECTION => {
                bodies = (0..take_number(&mut section)?).map(|_| take_counted(&mut section)).collect::<Option<_>>()?
            }
            _ => {}
        }
    }
    let mut ranks: Vec<(usize, usize)> = order(&bodies).into_iter().zip(0..).collect();
    ranks.sort_unstable();
    let names =
        ranks.iter().flat_map(|(index, rank)| [number(imports + index), counted(format!("f{rank:06}").as_bytes())]);
    let function_names: Vec<u8> = [number(ranks.len())].into_iter().chain(names).flatten().collect();
    Some([module, &[0], &counted(&[&counted(b"name")[..], &[1], &counted(&function_names)].concat())].concat())
}
