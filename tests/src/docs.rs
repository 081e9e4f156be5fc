//! Checks of the manual: the generated reference is up to date, and no link is broken.

mod links;
mod reference;
