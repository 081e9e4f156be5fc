//! The command of operators, and the composition root of the demo.
//!
//! Law: what it shows is what the servers answer, and what it changes it changes by their administration calls; it
//! decides nothing about the federation itself. Not here: any component, only their entry points.

pub mod args;
pub mod backup;
pub mod commands;
pub mod completion;
pub mod controller;
pub mod dispatch;
pub mod dns;
pub mod install;
pub mod k8s;
pub mod options;
mod output_file;
mod transcode;
pub mod uninstall;
