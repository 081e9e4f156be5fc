//! Whole servers in this process, on loopback, with real TLS: what agents, administrators and programs meet.

mod api;
mod ask;
mod events;
mod harness;
mod history;
mod issuer;
mod lists;
mod members;
mod pages;
mod readmission;
mod recovery;
mod restore;
mod servers;
mod streams;
mod summaries;
