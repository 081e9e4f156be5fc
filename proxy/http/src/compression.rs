//! Compresses responses.
//!
//! Invariant: all that the backend has sent can be decoded from what the client has received, so compression delays no stream.

use crate::plan::HeaderEdit;
use flate2::write::GzEncoder;
use sealane_route::rule_policy::{Compression, ContentCoding};
use std::borrow::Cow;
use std::io::Write;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The most responses that are compressed at a time. An encoder takes up to 1 MiB, so further responses stay as they are.
const MAX_ENCODERS: usize = 128;
/// The fast levels: a request's other work costs much less than compressing it.
const GZIP_LEVEL: u32 = 2;
const ZSTD_LEVEL: i32 = 1;
/// The window of zstd, as a power of two.
const ZSTD_WINDOW_LOG: u32 = 17;

static ENCODERS: Semaphore = Semaphore::const_new(MAX_ENCODERS);

/// How the response to one request may be compressed.
#[derive(Debug)]
pub struct ResponseCompression {
    /// The rule's settings.
    pub settings: Compression,
    /// The coding that the client accepts.
    pub coding: Option<ContentCoding>,
}

impl ResponseCompression {
    /// Decides about a response that has a body. Adds the edits of its head, apart from those of the framing.
    pub(crate) fn begin<'a>(
        &self,
        status: u16,
        header: impl Fn(&str) -> Option<Cow<'a, [u8]>>,
        edits: &mut Vec<HeaderEdit>,
    ) -> Option<Box<Encoder>> {
        let has_word = |name, word: &str| {
            let is_word = |item: &[u8]| item.trim_ascii().eq_ignore_ascii_case(word.as_bytes());
            header(name).is_some_and(|value| value.split(|byte| *byte == b',').any(is_word))
        };
        let length =
            header("content-length").and_then(|text| str::from_utf8(&text).ok()?.parse::<u64>().ok());
        let is_compressible = status >= 200
            && status != 205
            && header("content-type").is_some_and(|kind| self.settings.includes_type(&kind))
            && length.is_none_or(|length| length >= self.settings.min_bytes.max(1).into())
            && ["content-encoding", "content-range", "trailer"]
                .into_iter()
                .all(|name| header(name).is_none())
            && !has_word("cache-control", "no-transform");
        if is_compressible && !has_word("vary", "accept-encoding") {
            edits.push(HeaderEdit::add("Vary", "Accept-Encoding"));
        }
        let coding = self.coding.filter(|_| is_compressible)?;
        let encoder = Encoder::new(coding)?;
        edits.extend(["Content-Length", "Accept-Ranges"].map(HeaderEdit::remove));
        edits.push(HeaderEdit::set("Content-Encoding", coding.as_str()));
        // A strong validator promises the same bytes.
        let strong = header("etag").filter(|tag| !tag.starts_with(b"W/"));
        edits.extend(strong.map(|tag| HeaderEdit::set("ETag", [b"W/", &*tag].concat())));
        Some(Box::new(encoder))
    }
}

enum Codec {
    Gzip(Box<GzEncoder<Vec<u8>>>),
    Zstd(zstd::Encoder<'static, Vec<u8>>),
}

/// Compresses one body.
pub(crate) struct Encoder {
    codec: Codec,
    _permit: SemaphorePermit<'static>,
}

impl Encoder {
    fn new(coding: ContentCoding) -> Option<Self> {
        let _permit = ENCODERS.try_acquire().ok()?;
        let codec = match coding {
            ContentCoding::Gzip => {
                Codec::Gzip(Box::new(GzEncoder::new(Vec::new(), flate2::Compression::new(GZIP_LEVEL))))
            }
            ContentCoding::Zstd => {
                let mut encoder = zstd::Encoder::new(Vec::new(), ZSTD_LEVEL).ok()?;
                encoder.window_log(ZSTD_WINDOW_LOG).ok()?;
                Codec::Zstd(encoder)
            }
        };
        Some(Encoder { codec, _permit })
    }

    /// Compresses the next part of the body, and flushes.
    pub(crate) fn encode(&mut self, data: &[u8], is_last: bool) -> Vec<u8> {
        if data.is_empty() && !is_last {
            return Vec::new();
        }
        let (written, output) = match &mut self.codec {
            Codec::Gzip(gzip) => {
                let written = gzip
                    .write_all(data)
                    .and_then(|()| if is_last { gzip.try_finish() } else { gzip.flush() });
                (written, gzip.get_mut())
            }
            Codec::Zstd(zstd) => {
                let written =
                    zstd.write_all(data).and_then(|()| if is_last { zstd.do_finish() } else { zstd.flush() });
                (written, zstd.get_mut())
            }
        };
        written.expect("compressing into a vector fails only without memory");
        std::mem::take(output)
    }

    /// Like [`Self::encode`], in the chunked framing of HTTP/1.
    pub(crate) fn encode_chunk(&mut self, data: &[u8], is_last: bool, out: &mut Vec<u8>) {
        let compressed = self.encode(data, is_last);
        if !compressed.is_empty() {
            out.extend([format!("{:x}\r\n", compressed.len()).as_bytes(), &compressed, b"\r\n"].concat());
        }
        if is_last {
            out.extend_from_slice(b"0\r\n\r\n");
        }
    }
}
