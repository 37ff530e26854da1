//! Finds the objects in lines of JSON, whether each has a line of its own, is indented, or is an item of an array. Pure.
//!
//! Each object becomes one line, with the number of the line in which it begins. What is no whole object is passed on too, so that
//! its parser names the fault.

use bytes::Bytes;
use qute_input::file::BYTE_ORDER_MARK;

use crate::lines::LineBatch;

/// The largest record, if each of its bytes is escaped or it consists of empty headers.
pub(super) const JSON_LINE_BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub(super) struct JsonFrames {
    bytes_max: usize,
    /// The line of the open array.
    array: Option<u64>,
    /// The first line of the open object, and its text in earlier lines.
    object: Option<(u64, Vec<u8>)>,
    depth: usize,
    found: Vec<(u64, Bytes)>,
}

impl JsonFrames {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            ..Self::default()
        }
    }

    pub(super) fn push(&mut self, batch: LineBatch) -> Vec<LineBatch> {
        for (number, line) in (batch.first_number..).zip(batch.lines) {
            self.scan(number, &line);
        }
        self.take()
    }

    /// What the input has left open.
    pub(super) fn end(mut self) -> Vec<LineBatch> {
        let open = self
            .object
            .take()
            .or(self.array.map(|number| (number, b"[".to_vec())));
        self.found
            .extend(open.map(|(number, text)| (number, text.into())));
        self.take()
    }

    fn scan(&mut self, number: u64, line: &Bytes) {
        let mut at = 0;
        while let Some(rest @ [first, ..]) = line.get(at..) {
            at += match first {
                _ if self.object.is_some() || *first == b'{' => {
                    self.scan_object(number, line.slice(at..))
                }
                b'[' | b']' if self.array.is_some() == (*first == b']') => {
                    self.array = (*first == b'[').then_some(number);
                    1
                }
                b',' if self.array.is_some() => 1,
                _ if first.is_ascii_whitespace() => 1,
                _ if rest.starts_with(BYTE_ORDER_MARK) => BYTE_ORDER_MARK.len(),
                // Nothing of a broken line is stored.
                _ => {
                    self.found.retain(|(first, _)| *first < number);
                    return self.found.push((number, line.clone()));
                }
            };
        }
    }

    /// Returns how much of the text belongs to the object.
    fn scan_object(&mut self, number: u64, mut text: Bytes) -> usize {
        let (first, mut earlier) = self.object.take().unwrap_or((number, Vec::new()));
        // The next record follows a truncated one, which would otherwise swallow a pipe's lines up to the limit.
        let last = earlier.trim_ascii_end().last();
        if text.trim_ascii_start().starts_with(b"{") && last.is_some_and(|it| !b":,[{".contains(it))
        {
            self.found.push((first, earlier.into()));
            self.depth = 0;
            return 0;
        }
        let end = self.object_end(&text);
        let length = end.unwrap_or(text.len());
        text.truncate(length);
        if end.is_some() && earlier.is_empty() {
            self.found.push((first, text));
            return length;
        }
        earlier.extend_from_slice(&text);
        if end.is_some() || earlier.len() > self.bytes_max {
            self.found.push((first, earlier.into()));
        } else {
            earlier.push(b' ');
            self.object = Some((first, earlier));
        }
        length
    }

    /// A string that its line leaves open ends the object there.
    fn object_end(&mut self, text: &[u8]) -> Option<usize> {
        let mut at = 0;
        while let Some(byte) = text.get(at) {
            at += 1;
            match byte {
                b'"' => match string_end(text, at) {
                    Some(end) => at = end,
                    None => return Some(text.len()),
                },
                b'{' => self.depth += 1,
                b'}' => self.depth -= 1,
                _ => {}
            }
            if self.depth == 0 {
                return Some(at);
            }
        }
        None
    }

    /// Blank lines stand for those in which no object begins.
    fn take(&mut self) -> Vec<LineBatch> {
        const BLANKS_MAX: u64 = 100;
        let mut batches = Vec::<LineBatch>::new();
        for (number, object) in self.found.drain(..) {
            let last = batches.last_mut().and_then(|it| {
                Some((
                    number.checked_sub(it.first_number + it.lines.len() as u64)?,
                    it,
                ))
            });
            match last {
                Some((blanks @ ..BLANKS_MAX, last)) => last
                    .lines
                    .extend((0..blanks).map(|_| Bytes::new()).chain([object])),
                _ => batches.push(LineBatch {
                    first_number: number,
                    lines: vec![object],
                }),
            }
        }
        batches
    }
}

fn string_end(text: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at += memchr::memchr2(b'"', b'\\', text.get(at..)?)?;
        if text.get(at) == Some(&b'"') {
            return Some(at + 1);
        }
        at += 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(input: &'static str) -> Vec<String> {
        let mut frames = JsonFrames::new(20);
        let batches = frames.push(LineBatch {
            first_number: 1,
            lines: input.lines().map(Bytes::from).collect(),
        });
        let lines = batches
            .into_iter()
            .chain(frames.end())
            .flat_map(|it| (it.first_number..).zip(it.lines));
        lines
            .filter(|(_, it)| !it.is_empty())
            .map(|(number, it)| format!("{number}:{}", String::from_utf8_lossy(&it)))
            .collect()
    }

    #[test]
    fn objects_are_found_in_every_layout() {
        assert_eq!(
            frames("{a}\n\n\u{feff}{b}\u{feff}{c}"),
            ["1:{a}", "3:{b}", "3:{c}"]
        );
        assert_eq!(
            frames("[\n{a},\n{\n{b}\n\n}\n]\n[]\n[{c},{d}]"),
            ["2:{a}", "3:{ {b} }", "9:{c}", "9:{d}"]
        );
        assert_eq!(frames(r#"{"}\"\\"}"#), [r#"1:{"}\"\\"}"#]);
    }

    #[test]
    fn broken_and_truncated_input_is_passed_on() {
        assert_eq!(frames("{a}\n{b} x"), ["1:{a}", "2:{b} x"]);
        assert_eq!(frames("[\n{a},"), ["2:{a}", "1:["]);
        assert_eq!(frames("{\na"), ["1:{ a "]);
        assert_eq!(frames("{a\n{b}"), ["1:{a ", "2:{b}"]);
        assert_eq!(frames("{\"a\nb\"}")[0], "1:{\"a");
        assert_eq!(
            frames("{\n01234567890123456789\n}")[0],
            "1:{ 01234567890123456789"
        );
    }
}
