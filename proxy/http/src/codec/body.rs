//! Finds the end of a body in a stream of bytes. It buffers nothing, and skips payload without reading it.

use super::ParseError::{self, Invalid};
use super::head::is_token_byte;
use super::{BodyFraming, MAX_LENGTH};
use crate::limits::Limits;

/// The limit on a chunk size line with its extensions. The sum over a body has no limit, because signed uploads have an
/// extension in every chunk.
pub(super) const MAX_CHUNK_LINE_BYTES: usize = 16 * 1024;

/// Finds the end of one body. Any split of the input gives the same result.
#[derive(Debug, Clone)]
pub struct BodyScanner {
    state: State,
    /// Requests need CRLF, closed quotes in chunk extensions, and well-formed trailers. Responses do not.
    is_strict: bool,
    /// The bytes so far of the chunk size line, or of all trailers.
    framing_bytes: usize,
    max_trailer_bytes: usize,
    /// The sum of the chunk sizes so far.
    chunk_bytes: u64,
    max_body_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// This many bytes of a body with Content-Length remain. Never 0.
    Length(u64),
    UntilClose,
    /// This many bytes of a chunk remain. Never 0.
    ChunkData(u64),
    /// Inside a line of the chunked framing.
    Line(Line),
    /// After the CR that ends this line.
    LineFeed(Line),
    Done,
    Failed(ParseError),
}

/// The position in a line of the chunked framing. A number is the chunk size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Line {
    SizeStart,
    Size(u64),
    AfterSize(u64),
    Extension(u64),
    QuotedExtension(u64),
    /// After a backslash in a quoted extension.
    QuotedPair(u64),
    AfterData,
    TrailerStart,
    TrailerName,
    TrailerValue,
}

impl BodyScanner {
    /// A strict scanner for the body of a request.
    pub fn request(framing: BodyFraming, limits: &Limits) -> Self {
        let max_body_bytes = limits.max_body_bytes();
        let mut scanner = Self { is_strict: true, max_body_bytes, ..Self::response(framing, limits) };
        if matches!(framing, BodyFraming::Length(length) if length > max_body_bytes) {
            scanner.state = State::Failed(ParseError::BodyTooLarge(max_body_bytes));
        }
        scanner
    }

    /// A tolerant scanner for the body of a response.
    pub fn response(framing: BodyFraming, limits: &Limits) -> Self {
        let state = match framing {
            BodyFraming::None | BodyFraming::Length(0) => State::Done,
            BodyFraming::Length(length) => State::Length(length),
            BodyFraming::Chunked => State::Line(Line::SizeStart),
            BodyFraming::UntilClose => State::UntilClose,
        };
        Self {
            state,
            is_strict: false,
            framing_bytes: 0,
            max_trailer_bytes: limits.max_head_bytes,
            chunk_bytes: 0,
            max_body_bytes: u64::MAX,
        }
    }

    /// Consumes the bytes that belong to the body, and returns how many: all, unless the body ends inside them.
    ///
    /// After an error, every call returns that error.
    pub fn scan(&mut self, bytes: &[u8]) -> Result<usize, ParseError> {
        self.scan_until(bytes, |_| false)
    }

    /// Like [`Self::scan`], and appends what it has consumed to `payload`, without the chunked framing.
    pub(crate) fn decode(&mut self, bytes: &[u8], payload: &mut Vec<u8>) -> Result<usize, ParseError> {
        let mut rest = bytes;
        while !rest.is_empty() && !self.is_done() {
            let is_payload = self.is_at_payload();
            let (scanned, after) = rest.split_at(self.scan_until(rest, |_| true)?);
            if is_payload {
                payload.extend_from_slice(scanned);
            }
            rest = after;
        }
        Ok(bytes.len() - rest.len())
    }

    /// Like [`Self::scan`], but stops where the next line of the trailers begins.
    pub(super) fn scan_to_next_trailer(&mut self, bytes: &[u8]) -> Result<usize, ParseError> {
        self.scan_until(bytes, Self::is_at_trailer_start)
    }

    /// Like [`Self::scan`], but stops where payload or the next line of the trailers begins.
    pub(crate) fn scan_framing(&mut self, bytes: &[u8]) -> Result<usize, ParseError> {
        self.scan_until(bytes, |scanner| scanner.is_at_payload() || scanner.is_at_trailer_start())
    }

    /// How many of the next `available` bytes are payload.
    pub(crate) fn payload_length(&self, available: usize) -> usize {
        match self.state {
            State::Length(remaining) | State::ChunkData(remaining) => {
                remaining.min(available as u64) as usize
            }
            State::UntilClose => available,
            _ => 0,
        }
    }

    /// Takes the close of the connection. Returns whether that is what ends the body.
    pub(crate) fn end_by_close(&mut self) -> bool {
        let ends = self.state == State::UntilClose;
        if ends {
            self.state = State::Done;
        }
        ends
    }

    /// Whether the next byte begins a trailer, or the empty line after the trailers.
    pub(crate) fn is_at_trailer_start(&self) -> bool {
        self.state == State::Line(Line::TrailerStart)
    }

    fn scan_until(&mut self, bytes: &[u8], stops: impl Fn(&Self) -> bool) -> Result<usize, ParseError> {
        let mut rest = bytes;
        loop {
            let next = match (self.state, rest) {
                (State::Failed(error), _) => return Err(error),
                (State::UntilClose, _) => return Ok(bytes.len()),
                (State::Done, _) | (_, []) => return Ok(bytes.len() - rest.len()),
                (State::Length(remaining), _) => {
                    Ok(skip(&mut rest, remaining).map_or(State::Done, State::Length))
                }
                (State::ChunkData(remaining), _) => {
                    Ok(skip(&mut rest, remaining).map_or(State::Line(Line::AfterData), State::ChunkData))
                }
                (State::Line(line), [byte, tail @ ..]) => {
                    rest = tail;
                    self.read_line_byte(line, *byte)
                }
                (State::LineFeed(line), [b'\n', tail @ ..]) => {
                    rest = tail;
                    self.end_line(line)
                }
                (State::LineFeed(_), _) => Err(Invalid("bare CR in chunked framing")),
            };
            self.state = next.unwrap_or_else(State::Failed);
            if stops(self) {
                return Ok(bytes.len() - rest.len());
            }
        }
    }

    /// Whether the body has ended. This is never true for `UntilClose`.
    pub fn is_done(&self) -> bool {
        matches!(self.state, State::Done)
    }

    /// Whether the next byte is payload, not chunked framing.
    pub(super) fn is_at_payload(&self) -> bool {
        matches!(self.state, State::Length(_) | State::UntilClose | State::ChunkData(_))
    }

    fn read_line_byte(&mut self, line: Line, byte: u8) -> Result<State, ParseError> {
        self.count_framing_byte(line)?;
        match byte {
            b'\r' => Ok(State::LineFeed(line)),
            b'\n' if self.is_strict => Err(Invalid("bare LF in chunked framing")),
            b'\n' => self.end_line(line),
            _ => self.advance_in_line(line, byte).map(State::Line),
        }
    }

    fn count_framing_byte(&mut self, line: Line) -> Result<(), ParseError> {
        let (limit, error) = match line {
            Line::AfterData => return Ok(()),
            Line::TrailerStart | Line::TrailerName | Line::TrailerValue => {
                (self.max_trailer_bytes, ParseError::TrailersTooLarge(self.max_trailer_bytes))
            }
            _ => (MAX_CHUNK_LINE_BYTES, Invalid("chunk size line or chunk extension too long")),
        };
        self.framing_bytes += 1;
        if self.framing_bytes > limit { Err(error) } else { Ok(()) }
    }

    /// The position after a byte that is neither CR nor LF.
    fn advance_in_line(&self, line: Line, byte: u8) -> Result<Line, ParseError> {
        Ok(match (line, byte) {
            (Line::Size(size) | Line::AfterSize(size), b' ' | b'\t') => Line::AfterSize(size),
            (Line::Size(size) | Line::AfterSize(size), b';') => Line::Extension(size),
            (Line::SizeStart, _) => Line::Size(append_hex_digit(0, byte)?),
            (Line::Size(size), _) => Line::Size(append_hex_digit(size, byte)?),
            (Line::AfterSize(_), _) => return Err(Invalid("invalid chunk size")),
            (Line::AfterData, _) => return Err(Invalid("chunk data longer than the chunk size")),
            (Line::TrailerStart, _) if !self.is_strict => Line::TrailerValue,
            _ if !self.is_strict => line,
            _ if byte.is_ascii_control() && byte != b'\t' => {
                return Err(Invalid("control character in a chunk extension or trailer"));
            }
            (Line::Extension(size), b'"') | (Line::QuotedPair(size), _) => Line::QuotedExtension(size),
            (Line::QuotedExtension(size), b'"') => Line::Extension(size),
            (Line::QuotedExtension(size), b'\\') => Line::QuotedPair(size),
            (Line::Extension(_) | Line::QuotedExtension(_) | Line::TrailerValue, _) => line,
            (Line::TrailerName, b':') => Line::TrailerValue,
            (Line::TrailerStart | Line::TrailerName, _) if is_token_byte(byte) => Line::TrailerName,
            (Line::TrailerStart | Line::TrailerName, _) => return Err(Invalid("invalid trailer name")),
        })
    }

    fn end_line(&mut self, line: Line) -> Result<State, ParseError> {
        match line {
            Line::SizeStart => Err(Invalid("empty chunk size")),
            Line::Size(size) | Line::AfterSize(size) | Line::Extension(size) => {
                self.framing_bytes = 0;
                self.chunk_bytes = self.chunk_bytes.saturating_add(size);
                if self.chunk_bytes > self.max_body_bytes {
                    return Err(ParseError::BodyTooLarge(self.max_body_bytes));
                }
                Ok(if size == 0 { State::Line(Line::TrailerStart) } else { State::ChunkData(size) })
            }
            // Some parsers continue a quoted string on the next line.
            Line::QuotedExtension(_) | Line::QuotedPair(_) => {
                Err(Invalid("unclosed quote in a chunk extension"))
            }
            Line::AfterData => Ok(State::Line(Line::SizeStart)),
            Line::TrailerStart => Ok(State::Done),
            Line::TrailerName => Err(Invalid("trailer without a colon")),
            Line::TrailerValue => Ok(State::Line(Line::TrailerStart)),
        }
    }
}

/// Skips up to `remaining` bytes. Returns how many remain after that, if any.
fn skip(bytes: &mut &[u8], remaining: u64) -> Option<u64> {
    let skipped = remaining.min(bytes.len() as u64);
    *bytes = &bytes[skipped as usize..];
    (skipped < remaining).then_some(remaining - skipped)
}

fn append_hex_digit(size: u64, byte: u8) -> Result<u64, ParseError> {
    let digit = char::from(byte).to_digit(16).ok_or(Invalid("invalid chunk size"))?;
    if size > MAX_LENGTH >> 4 {
        return Err(Invalid("chunk size too large"));
    }
    Ok(size << 4 | u64::from(digit))
}
