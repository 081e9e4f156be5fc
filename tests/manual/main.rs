//! Holds the manual and the packaging against the code: the generated reference is up to date, no link is broken, and every
//! command parses. Only these tests link the proxy, so a change of it rebuilds no other test program.
#![allow(clippy::unwrap_used)] // tests may panic with `unwrap`

mod commands;
mod links;
mod reference;
mod units;
