//! The few HTTP/2 headers that the observer needs. It keeps no cookie or credential.

use crate::hpack::{FieldKind, HpackDecoder};
use sealane_route::matches::RouteRequest;
use std::borrow::Cow;

/// The largest dynamic table that is followed.
const MAX_TABLE_BYTES: usize = 64 * 1024;
/// Longer values of [`HeaderFields`] are cut.
const MAX_VALUE_BYTES: usize = 1024;

/// The kept headers of one block. Absent ones are empty.
#[derive(Debug, Default)]
pub(super) struct HeaderFields {
    method: Vec<u8>,
    path: Vec<u8>,
    pub(super) status: Vec<u8>,
    pub(super) grpc_status: Vec<u8>,
    pub(super) proxy_status: Vec<u8>,
    traceparent: Vec<u8>,
}

impl RouteRequest for HeaderFields {
    fn method(&self) -> &[u8] {
        &self.method
    }

    fn target(&self) -> &[u8] {
        &self.path
    }

    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        (name == "traceparent" && !self.traceparent.is_empty()).then(|| self.traceparent.as_slice().into())
    }
}

/// The decoder of one direction.
pub(super) struct FieldDecoder {
    hpack: HpackDecoder,
    fields: HeaderFields,
}

impl Default for FieldDecoder {
    fn default() -> Self {
        FieldDecoder {
            hpack: HpackDecoder::for_known_fields(MAX_TABLE_BYTES),
            fields: HeaderFields::default(),
        }
    }
}

impl FieldDecoder {
    /// Decodes a whole block; `None` if it is invalid.
    pub(super) fn decode(&mut self, block: &[u8]) -> Option<&HeaderFields> {
        let HeaderFields { method, path, status, grpc_status, proxy_status, traceparent } = &mut self.fields;
        [method, path, status, grpc_status, proxy_status, traceparent].into_iter().for_each(Vec::clear);
        self.hpack.decode(block, |name, value| {
            let kept = match name.kind {
                FieldKind::Method => &mut self.fields.method,
                FieldKind::Path => &mut self.fields.path,
                FieldKind::Status => &mut self.fields.status,
                FieldKind::GrpcStatus => &mut self.fields.grpc_status,
                FieldKind::ProxyStatus => &mut self.fields.proxy_status,
                FieldKind::Traceparent => &mut self.fields.traceparent,
                _ => return Some(()),
            };
            let value = value.decode()?;
            value[..value.len().min(MAX_VALUE_BYTES)].clone_into(kept);
            Some(())
        })?;
        Some(&self.fields)
    }
}
