//! Tests of the codec. In their inputs, `|` stands for CRLF.

mod body;
mod properties;
mod request;
mod response;

use crate::limits::Limits;

const MAX_HEAD_BYTES: usize = Limits::DEFAULT.max_head_bytes;

fn wire(text: &str) -> Vec<u8> {
    text.replace('|', "\r\n").into_bytes()
}
