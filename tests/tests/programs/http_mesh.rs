//! Tests HTTP and gRPC from a meshed caller with programs that others wrote, and with released versions.

mod browser;
mod collector;
mod grpc_interop;
mod h2spec;
mod opaque_port;
mod third_party;
pub(crate) mod versions;
