//! Which headers of a response the HTTP/2 library must not see.

use super::carrier::{Carrier, has_no_body};
use super::{FieldRepair, RepairRules};
use crate::frame::{END_STREAM, FrameHeader};
use crate::hpack::FieldKind;
use crate::hpack::wire::StringLiteral;
use http::StatusCode;

#[derive(Default)]
pub(super) struct ResponseRules {
    ends_stream: bool,
    status: StatusCode,
    content_lengths: usize,
    has_connection_header: bool,
    /// Whether `Transfer-Encoding` names more than `chunked`. Without the header, the client would misread the body.
    has_transfer_coding: bool,
}

impl ResponseRules {
    /// The library compares these lengths with the DATA frames that follow, although they do not describe them.
    fn has_length_without_body(&self) -> bool {
        self.content_lengths == 1
            && !self.ends_stream
            && (has_no_body(self.status) || self.status.is_informational())
    }
}

impl RepairRules for ResponseRules {
    fn begin(&mut self, header: FrameHeader) {
        *self = ResponseRules { ends_stream: header.has(END_STREAM), ..Self::default() };
    }

    #[inline(always)]
    fn inspect(&mut self, kind: FieldKind, value: StringLiteral<'_>) -> Option<()> {
        match kind {
            FieldKind::Status => self.status = StatusCode::from_bytes(&value.decode()?).ok()?,
            FieldKind::ContentLength => self.content_lengths += 1,
            FieldKind::ConnectionSpecific => self.has_connection_header = true,
            FieldKind::TransferEncoding => {
                self.has_connection_header = true;
                self.has_transfer_coding |= !value.decode()?.eq_ignore_ascii_case(b"chunked");
            }
            _ => {}
        }
        Some(())
    }

    fn needs_repair(&self) -> bool {
        (self.has_connection_header || self.has_length_without_body()) && !self.has_transfer_coding
    }

    fn repair(&self, kind: FieldKind) -> FieldRepair {
        match kind {
            FieldKind::ConnectionSpecific | FieldKind::TransferEncoding => FieldRepair::Remove,
            FieldKind::ContentLength if self.status.is_informational() => FieldRepair::Remove,
            FieldKind::ContentLength if self.has_length_without_body() => {
                FieldRepair::Carry(Carrier::ContentLength)
            }
            _ => FieldRepair::Keep,
        }
    }
}
