//! Property: administrators who revoke each other never remove the last one.

use super::{Observation, Property};
use crate::genesis::REVOCABLE_ADMINS;

/// Checks that one of the revocable administrators is active after every command.
#[derive(Debug)]
pub(super) struct LastAdminRemains;

impl Property for LastAdminRemains {
    fn name(&self) -> &'static str {
        "last-admin-remains"
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), String> {
        match seen {
            Observation::Applied { server, noted } if noted.revoked_admins >= REVOCABLE_ADMINS.len() => {
                Err(format!("entry {} revoked the last administrator on server {server}", noted.index))
            }
            _ => Ok(()),
        }
    }
}
