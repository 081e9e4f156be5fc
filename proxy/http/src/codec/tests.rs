//! Tests of the codec. In their inputs, `|` stands for CRLF.

mod body;
mod properties;
mod request;
mod response;

fn wire(text: &str) -> Vec<u8> {
    text.replace('|', "\r\n").into_bytes()
}
