//! Tests that need the whole machine.
//!
//! Tests start in name order, and this module's name sorts early. Later in that order, each of these tests would wait for a
//! test that takes minutes, and block all tests after it.

mod connection_flood;
mod slow_consumer;
