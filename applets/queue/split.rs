//! Splits a byte stream into commands, using a bounded amount of memory per line.

/// The longest argument that execve(2) accepts, excluding the terminating NUL.
pub const LONGEST: usize = (1 << 17) - 1;
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// The most input that a valid line can have before its LF.
const MAX_PENDING: usize = BYTE_ORDER_MARK.len() + LONGEST + 1;

/// How a line ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Newline,
    EndOfInput,
    /// The end of input that may have been cut short.
    Truncated,
    /// No end was found within the length limit.
    Overflow,
}

/// A command of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// From 1.
    pub number: u64,
    pub text: Vec<u8>,
    ending: Ending,
}

impl Line {
    /// Why it cannot be passed to a shell.
    pub fn fault(&self) -> Option<String> {
        let length = self.text.len();
        let fault = if self.text.contains(&0) {
            "has a NUL byte; if the file is UTF-16, convert it to UTF-8".to_owned()
        } else if self.ending == Ending::Overflow {
            format!("has more than {LONGEST} bytes, the kernel's limit")
        } else if length > LONGEST {
            format!("has {length} bytes; the kernel's limit is {LONGEST}")
        } else if self.ending == Ending::Truncated {
            "has no line ending and may be incomplete; it was not run".to_owned()
        } else if has_unquoted_cr(&self.text) {
            "has a carriage return; quote it, or use one kind of line ending throughout".to_owned()
        } else {
            return None;
        };
        Some(format!("line {} {fault}", self.number))
    }

    /// Whether the text may be only the start of a command.
    pub fn is_fragment(&self) -> bool {
        matches!(self.ending, Ending::Truncated | Ending::Overflow)
    }

    /// Marks an unterminated last line as a fragment if the input may have been `cut_short`.
    pub fn distrust_end(&mut self, cut_short: impl FnOnce() -> bool) {
        if self.ending == Ending::EndOfInput && cut_short() {
            self.ending = Ending::Truncated;
        }
    }

    fn is_command(&self) -> bool {
        match self.text.trim_ascii() {
            [] => self.is_fragment(),
            // With mixed line endings, a comment could hide commands.
            [b'#', comment @ ..] => comment.contains(&b'\r'),
            _ => true,
        }
    }
}

/// Whether `text` has a CR that looks like a line ending rather than part of an argument.
fn has_unquoted_cr(text: &[u8]) -> bool {
    let (mut quote, mut escaped) = (None, false);
    for (at, &byte) in text.iter().enumerate() {
        match (byte, quote) {
            _ if escaped => escaped = false,
            (b'\r', None) => return true,
            (b'#', None) if at == 0 || text[at - 1].is_ascii_whitespace() => {
                return text[at..].contains(&b'\r');
            }
            (b'\\', None | Some(b'"')) => escaped = true,
            (b'\'' | b'"', None) => quote = Some(byte),
            _ if quote == Some(byte) => quote = None,
            _ => {}
        }
    }
    false
}

#[derive(Default)]
pub struct Splitter {
    buffer: Vec<u8>,
    /// Offset of the current line, and how many of its bytes have been searched for its end.
    start: usize,
    searched: usize,
    number: u64,
    /// CR ends a line. This is assumed only if no LF ends the first line, because commands can contain CR.
    splits_at_cr: bool,
    /// The rest of an oversized line is being discarded.
    discarding: bool,
    ended: bool,
}

impl Splitter {
    /// Adds input. An empty slice marks its end.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer.drain(..std::mem::take(&mut self.start));
        self.buffer.extend_from_slice(bytes);
        self.ended = bytes.is_empty();
    }

    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// The next command in the input so far. Skips empty lines and comments.
    pub fn command(&mut self) -> Option<Line> {
        std::iter::from_fn(|| self.line()).find(Line::is_command)
    }

    fn line(&mut self) -> Option<Line> {
        loop {
            let rest = &self.buffer[self.start..];
            let is_end = |byte: &u8| *byte == b'\n' || (self.splits_at_cr && *byte == b'\r');
            let (mut text, ending) = match rest[self.searched..].iter().position(is_end) {
                Some(at) => (&rest[..self.searched + at], Ending::Newline),
                None if rest.len() > MAX_PENDING => (rest, Ending::Overflow),
                None if self.ended && !rest.is_empty() => (rest, Ending::EndOfInput),
                None => {
                    self.searched = rest.len();
                    return None;
                }
            };
            self.searched = 0;
            let consumed = text.len() + usize::from(ending == Ending::Newline);
            if self.number == 0 {
                text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text);
                if ending != Ending::Newline && has_unquoted_cr(text) {
                    self.splits_at_cr = true;
                    continue;
                }
            }
            self.start += consumed;
            if std::mem::replace(&mut self.discarding, ending == Ending::Overflow) {
                continue;
            }
            while let [before @ .., b'\r'] = text {
                text = before;
            }
            self.number += 1;
            return Some(Line {
                number: self.number,
                text: text.to_vec(),
                ending,
            });
        }
    }
}
