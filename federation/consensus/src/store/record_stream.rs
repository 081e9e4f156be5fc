//! A checksummed stream of records: the format of snapshots and backups.
//!
//! ```text
//! magic (8 bytes) | chunk(head) | chunk(records)* | u32::MAX | count of records u64 | chunk(more)*
//!   | sha-256 of everything before these 32 bytes
//! chunk  = length u32 | crc32c u32 | bytes          records = (key length u32 | value length u32 | key | value)*
//! ```
//!
//! Encoder and decoder hold only a few chunks in memory, regardless of the stream's length.

use crate::state_machine::KeyValueRecord;
use aws_lc_rs::digest;
use std::fmt;
use std::io::{self, Read, Write};

const END_OF_RECORDS: u32 = u32::MAX;
const DIGEST_BYTES: usize = 32;
/// The target size of a chunk. A single record may exceed it.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;
const MAX_CHUNK_BYTES: usize = 16 << 20;

/// A running SHA-256. Unlike the crate `sha2`, AWS-LC has vectorised code for processors without SHA instructions.
struct Sha256(digest::Context);

impl Sha256 {
    fn new() -> Self {
        Sha256(digest::Context::new(&digest::SHA256))
    }

    fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The digest of all bytes so far.
    fn current(&self) -> [u8; DIGEST_BYTES] {
        self.0.clone().finish().as_ref().try_into().expect("a SHA-256 digest has 32 bytes")
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sha256")
    }
}

/// Writes a checksummed record stream.
#[derive(Debug)]
pub struct RecordStreamEncoder<W> {
    out: W,
    digest: Sha256,
    records: Vec<u8>,
    count: u64,
}

impl<W: Write> RecordStreamEncoder<W> {
    /// Starts a record stream with its magic bytes and header.
    pub fn begin(out: W, magic: &[u8; 8], head: &[u8]) -> io::Result<Self> {
        let mut encoder = RecordStreamEncoder { out, digest: Sha256::new(), records: Vec::new(), count: 0 };
        encoder.raw(magic)?;
        encoder.chunk(head)?;
        Ok(encoder)
    }

    fn raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.digest.update(bytes);
        self.out.write_all(bytes)
    }

    /// Writes one length-prefixed, checksummed chunk that holds no records: the stream's header, or a trailer after the
    /// records.
    pub fn chunk(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.raw(&(bytes.len() as u32).to_le_bytes())?;
        self.raw(&crc32c::crc32c(bytes).to_le_bytes())?;
        self.raw(bytes)
    }

    fn flush_records(&mut self) -> io::Result<()> {
        if self.records.is_empty() {
            return Ok(());
        }
        let mut records = std::mem::take(&mut self.records);
        self.chunk(&records)?;
        records.clear();
        self.records = records;
        Ok(())
    }

    /// Appends a record to the stream.
    pub fn push(&mut self, (key, value): &KeyValueRecord) -> io::Result<()> {
        self.records.extend_from_slice(&(key.len() as u32).to_le_bytes());
        self.records.extend_from_slice(&(value.len() as u32).to_le_bytes());
        self.records.extend_from_slice(key);
        self.records.extend_from_slice(value);
        self.count += 1;
        if self.records.len() >= CHUNK_BYTES { self.flush_records() } else { Ok(()) }
    }

    /// Ends the record section and returns the digest of everything written so far.
    pub fn end_records(&mut self) -> io::Result<[u8; DIGEST_BYTES]> {
        self.flush_records()?;
        self.raw(&END_OF_RECORDS.to_le_bytes())?;
        self.raw(&self.count.to_le_bytes())?;
        Ok(self.digest.current())
    }

    /// Writes the final digest and flushes the stream.
    pub fn finish(&mut self) -> io::Result<()> {
        let digest = self.digest.current();
        self.out.write_all(&digest)?;
        self.out.flush()
    }

    /// The underlying writer.
    pub fn out(&self) -> &W {
        &self.out
    }
}

/// An error reading a record stream.
#[derive(Debug)]
pub enum RecordStreamError {
    /// Reading failed.
    Io(io::Error),
    /// The stream is corrupt.
    Damaged(&'static str),
}

/// Reads a stream record by record. The records are trustworthy only after [`RecordStreamDecoder::finish`] succeeds.
#[derive(Debug)]
pub struct RecordStreamDecoder<R> {
    input: R,
    digest: Sha256,
    chunk: Vec<u8>,
    at: usize,
    count: u64,
}

impl<R: Read> RecordStreamDecoder<R> {
    /// Reads the magic and the header. A wrong magic fails with the message `foreign`.
    pub fn begin(input: R, magic: &[u8; 8], foreign: &'static str) -> Result<Self, RecordStreamError> {
        let mut decoder =
            RecordStreamDecoder { input, digest: Sha256::new(), chunk: Vec::new(), at: 0, count: 0 };
        if decoder.array::<8>()? != *magic {
            return Err(RecordStreamError::Damaged(foreign));
        }
        if !decoder.next_chunk()? {
            return Err(RecordStreamError::Damaged("it has no head"));
        }
        decoder.at = decoder.chunk.len();
        Ok(decoder)
    }

    /// The bytes of the stream's header. They are available only until the first record is read.
    pub fn head(&self) -> &[u8] {
        &self.chunk
    }

    fn read_exact(&mut self, bytes: &mut [u8]) -> Result<(), RecordStreamError> {
        match self.input.read_exact(bytes) {
            Ok(()) => Ok(()),
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => {
                Err(RecordStreamError::Damaged("it is truncated"))
            }
            Err(e) => Err(RecordStreamError::Io(e)),
        }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], RecordStreamError> {
        let mut bytes = [0; N];
        self.read_exact(&mut bytes)?;
        self.digest.update(&bytes);
        Ok(bytes)
    }

    /// Reads the next chunk. At the end of the records, checks their count and returns false.
    fn next_chunk(&mut self) -> Result<bool, RecordStreamError> {
        let length = u32::from_le_bytes(self.array()?);
        if length == END_OF_RECORDS {
            let count = u64::from_le_bytes(self.array()?);
            return if count == self.count {
                Ok(false)
            } else {
                Err(RecordStreamError::Damaged("its record count is wrong"))
            };
        }
        let sum = u32::from_le_bytes(self.array()?);
        if length as usize > MAX_CHUNK_BYTES {
            return Err(RecordStreamError::Damaged("a chunk exceeds the maximum size"));
        }
        let mut chunk = std::mem::take(&mut self.chunk);
        chunk.resize(length as usize, 0);
        self.read_exact(&mut chunk)?;
        self.digest.update(&chunk);
        if crc32c::crc32c(&chunk) != sum {
            return Err(RecordStreamError::Damaged("a chunk does not match its checksum"));
        }
        (self.chunk, self.at) = (chunk, 0);
        Ok(true)
    }

    /// The next record; `None` after the last one.
    pub fn record(&mut self) -> Result<Option<KeyValueRecord>, RecordStreamError> {
        if self.at == self.chunk.len() && !self.next_chunk()? {
            return Ok(None);
        }
        let record = split_record(&self.chunk[self.at..]);
        let (key, value) = record.ok_or(RecordStreamError::Damaged("a record overruns its chunk"))?;
        let record = (key.to_vec(), value.to_vec());
        self.at += 8 + record.0.len() + record.1.len();
        self.count += 1;
        Ok(Some(record))
    }

    /// The digest of everything read so far.
    pub fn digest(&self) -> [u8; DIGEST_BYTES] {
        self.digest.current()
    }

    /// Reads a trailer chunk after the records.
    pub fn trailer_chunk(&mut self) -> Result<&[u8], RecordStreamError> {
        match self.next_chunk()? {
            true => Ok(&self.chunk),
            false => Err(RecordStreamError::Damaged("it has two end-of-records markers")),
        }
    }

    /// Verifies the final checksum and the end of the input.
    pub fn finish(&mut self) -> Result<(), RecordStreamError> {
        let digest = self.digest.current();
        let mut found = [0; DIGEST_BYTES];
        self.read_exact(&mut found)?;
        if found != digest {
            return Err(RecordStreamError::Damaged("it does not match its checksum"));
        }
        match self.input.read(&mut [0; 1]) {
            Ok(0) => Ok(()),
            Ok(_) => Err(RecordStreamError::Damaged("there is more data after its end")),
            Err(error) => Err(RecordStreamError::Io(error)),
        }
    }
}

fn split_record(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = |at: usize| Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?) as usize);
    let (key, value) = (length(0)?, length(4)?);
    Some((bytes.get(8..8 + key)?, bytes.get(8 + key..(8 + key).checked_add(value)?)?))
}

#[cfg(any(test, fuzzing))]
pub(crate) mod invariants;
#[cfg(test)]
mod tests;
