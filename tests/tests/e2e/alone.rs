//! Tests that need the whole machine.
//!
//! Tests start in name order. Later in that order, each of these would wait for a test that takes minutes, and block all
//! tests after it.

#[path = "alone/crowds.rs"]
mod crowds;
#[path = "alone/slow.rs"]
mod slow;
