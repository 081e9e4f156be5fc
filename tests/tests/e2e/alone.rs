//! Tests that need the whole machine.
//!
//! Tests start in name order, and this module's name sorts early. Later in that order, each of these tests would wait for a
//! test that takes minutes, and block all tests after it.

#[path = "alone/connection_flood.rs"]
mod connection_flood;
#[path = "alone/slow_consumer.rs"]
mod slow_consumer;
