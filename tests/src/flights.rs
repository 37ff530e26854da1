//! The flights data, its published table, and the checks against both.
//!
//! `tests/data/README.md` names source and licence. One event a line: key, tab, value. No two
//! lines are equal, so a line is its own identity: one that is missing, doubled or out of its
//! key's order shows.

use std::collections::HashMap;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context, Result, bail, ensure};

/// Number of lines.
pub const LINES: usize = 336_776;
/// Size when unpacked.
pub const SIZE_BYTES: usize = 33_399_479;

const FILE: &str = "flights.tsv.xz";
/// A file of its own, because an unoptimized program takes seconds to unpack the whole one.
const SAMPLE_FILE: &str = "flights-sample.tsv.xz";

type Unpacked = OnceLock<Result<Vec<u8>, String>>;

/// The published number of flights by carrier.
pub const CARRIERS: [(&str, usize); 16] = [
    ("UA", 58_665),
    ("B6", 54_635),
    ("EV", 54_173),
    ("DL", 48_110),
    ("AA", 32_729),
    ("MQ", 26_397),
    ("US", 20_536),
    ("9E", 18_460),
    ("WN", 12_275),
    ("VX", 5_162),
    ("FL", 3_260),
    ("AS", 714),
    ("F9", 685),
    ("YV", 601),
    ("HA", 342),
    ("OO", 32),
];

/// Some published numbers of events by key.
pub const KEYS: [(&str, usize); 4] = [
    ("NA", 2_512),
    ("N725MQ", 575),
    ("N722MQ", 513),
    ("N723MQ", 507),
];

/// The unpacked file, one copy per process.
///
/// # Errors
/// When it can't be read, or is not the file that was published.
pub fn text() -> Result<&'static [u8]> {
    static TEXT: Unpacked = OnceLock::new();
    let text = unpack_once(&TEXT, &path(FILE))?;
    ensure!(text.len() == SIZE_BYTES, "{} bytes unpacked", text.len());
    Ok(text)
}

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("data")
        .join(name)
}

fn unpack_once(text: &'static Unpacked, path: &Path) -> Result<&'static [u8]> {
    match text.get_or_init(|| unpack(path).map_err(|error| format!("{error:#}"))) {
        Ok(text) => Ok(text),
        Err(error) => bail!("flights data: {error}"),
    }
}

fn unpack(path: &Path) -> Result<Vec<u8>> {
    let file = std::fs::File::open(path).with_context(|| path.display().to_string())?;
    let mut text = Vec::new();
    lzma_rs::xz_decompress(&mut BufReader::new(file), &mut text)
        .with_context(|| path.display().to_string())?;
    Ok(text)
}

/// The lines, without their newlines.
///
/// # Errors
/// As [`text`].
pub fn lines() -> Result<Vec<&'static [u8]>> {
    split(text()?)
}

/// The first twentieth of the lines, or all of them at [full size](crate::full_size).
///
/// # Errors
/// As [`text`].
pub fn sample() -> Result<Vec<&'static [u8]>> {
    static TEXT: Unpacked = OnceLock::new();
    split(unpack_once(&TEXT, &sample_file())?)
}

/// The packed file with the lines of [`sample`].
fn sample_file() -> PathBuf {
    path(crate::sized(SAMPLE_FILE, FILE))
}

fn split(text: &[u8]) -> Result<Vec<&[u8]>> {
    let lines = std::str::from_utf8(text)?.lines();
    Ok(lines.map(str::as_bytes).collect())
}

/// The key of a line.
#[must_use]
pub fn key(line: &[u8]) -> &[u8] {
    line.split(|&byte| byte == b'\t').next().unwrap_or(line)
}

/// Holds consumed lines (`key \t value \n` each) against the input: each line of it exactly
/// once, nothing else, each key's lines in input order.
///
/// # Errors
/// What is wrong, with counts and an example.
pub fn verify(input: &[&[u8]], consumed: &[u8]) -> Result<()> {
    let expected = input.len();
    let mut place_of: HashMap<&[u8], usize> = HashMap::with_capacity(input.len());
    for (place, line) in input.iter().enumerate() {
        place_of.insert(line, place);
    }
    let mut seen = vec![false; input.len()];
    let mut last_of_key: HashMap<&[u8], usize> = HashMap::new();
    let (mut count, mut foreign, mut doubled, mut misordered) = (0_usize, vec![], vec![], vec![]);
    let body = consumed.strip_suffix(b"\n").unwrap_or(consumed);
    for line in body
        .split(|&byte| byte == b'\n')
        .filter(|_| !body.is_empty())
    {
        count += 1;
        let Some(&place) = place_of.get(line) else {
            foreign.push(show(line));
            continue;
        };
        let Some(seen) = seen.get_mut(place) else {
            bail!("place {place} of {}", input.len())
        };
        if std::mem::replace(seen, true) {
            doubled.push(show(line));
        } else if last_of_key
            .insert(key(line), place)
            .is_some_and(|last| last > place)
        {
            misordered.push(show(line));
        }
    }
    let missing = seen.iter().filter(|&&seen| !seen).count();
    ensure!(
        count == expected
            && missing == 0
            && foreign.is_empty()
            && doubled.is_empty()
            && misordered.is_empty(),
        "{count} records consumed of {expected}: {missing} missing (the first: {:?}), \
         {} foreign (the first: {:?}), {} doubled (the first: {:?}), \
         {} out of their key's order (the first: {:?})",
        seen.iter()
            .zip(input)
            .find(|(seen, _)| !**seen)
            .map(|(_, line)| show(line)),
        foreign.len(),
        foreign.first(),
        doubled.len(),
        doubled.first(),
        misordered.len(),
        misordered.first(),
    );
    Ok(())
}

fn show(line: &[u8]) -> String {
    String::from_utf8_lossy(line).chars().take(120).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flights_match_their_published_tables() {
        let (mut keys, mut carriers) = (HashMap::new(), HashMap::new());
        let lines = lines().unwrap();
        for line in &lines {
            let carrier = line.split(|&byte| byte == b',').nth(9).unwrap();
            *carriers.entry(carrier).or_insert(0) += 1;
            *keys.entry(key(line)).or_insert(0) += 1;
        }
        assert_eq!(lines.len(), LINES);
        assert!(lines.starts_with(&sample().unwrap()));
        let published = CARRIERS.map(|(name, count)| (name.as_bytes(), count));
        assert_eq!(carriers, published.into());
        for (name, count) in KEYS {
            assert_eq!(keys[name.as_bytes()], count, "{name}");
        }
    }

    #[test]
    fn verification_passes_the_input_and_names_each_change() {
        let whole = sample().unwrap();
        let join = |lines: &[&[u8]]| [lines.join(&b'\n'), b"\n".to_vec()].concat();
        let fault = |lines: &[&[u8]]| verify(&whole, &join(lines)).unwrap_err().to_string();

        verify(&whole, &join(&whole)).unwrap();
        assert!(fault(&whole[1..]).contains("1 missing"));
        assert!(fault(&[&whole[..1], &whole[..]].concat()).contains("1 doubled"));
        assert!(fault(&[&whole[..], &[b"N1\tx".as_slice()]].concat()).contains("1 foreign"));

        let na: Vec<usize> = (0..whole.len())
            .filter(|&i| key(whole[i]) == b"NA")
            .collect();
        let mut swapped = whole.clone();
        swapped.swap(na[0], na[1]);
        assert!(fault(&swapped).contains("1 out of their key's order"));
    }
}
