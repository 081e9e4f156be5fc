//! The drain of a cluster.

use sealane_core::time::humanize_seconds;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An administrator's decision that calls should go to other clusters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Drain {
    /// The share of the cluster's usual traffic that stays, from 0 to 100.
    pub keep_percent: u8,
    /// When these settings were set.
    pub since: String,
    /// When the servers end the drain; `null` if it lasts until `sealane cluster undrain`.
    pub until: Option<String>,
    /// The administrator who set the drain; `null` if the cluster joined drained.
    pub by: Option<String>,
    /// The administrator's reason, as plain text; may be empty.
    pub reason: String,
    /// Whether the cluster's Gateways fail their health check.
    pub gateways: bool,
    /// How long after `since` proxies begin to close the open connections of moved services; `null` if they stay open.
    pub close_after_ms: Option<u64>,
}

impl Drain {
    /// A short label: `drained`, or `drained to 10%`.
    #[must_use]
    pub fn label(&self) -> String {
        match self.keep_percent {
            0 => "drained".to_owned(),
            kept => format!("drained to {kept}%"),
        }
    }

    /// Describes the optional settings that are in use.
    #[must_use]
    pub fn options(&self) -> Vec<String> {
        let gateways = self.gateways.then(|| "its Gateways fail their health check".to_owned());
        let close = |ms| format!("open connections are closed after {}", humanize_seconds(ms / 1000));
        gateways.into_iter().chain(self.close_after_ms.map(close)).collect()
    }

    /// Says who drained the cluster, until when, and why. The reason is quoted and escaped, so the result is one line.
    #[must_use]
    pub fn summary(&self) -> String {
        let mut text = self.label();
        text.extend(self.by.iter().map(|by| format!(" by {by}")));
        text.push_str(&format!(" since {}", self.since));
        text.extend(self.until.iter().map(|until| format!(", until {until}")));
        text.extend(self.options().iter().map(|option| format!("; {option}")));
        text.extend((!self.reason.is_empty()).then(|| format!("; reason: {:?}", self.reason)));
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_has_only_the_settings_in_use_and_quotes_the_reason() {
        let joined = Drain { since: "T1".to_owned(), ..Drain::default() };
        assert_eq!(joined.summary(), "drained since T1");
        let drain = Drain {
            keep_percent: 10,
            until: Some("T2".to_owned()),
            by: Some("ada".to_owned()),
            reason: "new\nnodes".to_owned(),
            gateways: true,
            close_after_ms: Some(300_000),
            ..joined
        };
        assert_eq!(
            drain.summary(),
            "drained to 10% by ada since T1, until T2; its Gateways fail their health check; open connections are \
             closed after 5 minutes; reason: \"new\\nnodes\""
        );
    }
}
