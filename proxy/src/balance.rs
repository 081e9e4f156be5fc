//! Endpoint health, hedged connection attempts, and their timeouts.

pub(crate) mod addresses;
pub(crate) mod hedge;
mod outlier;
pub(crate) mod reprobe;
mod strangers;
pub(crate) mod timeouts;

pub(crate) use outlier::{Health, Standing, now_ms};
pub(crate) use strangers::{Caller, Strangers, Visit};
