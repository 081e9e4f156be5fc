//! Renders `status.json` incrementally. An agent may have ten thousand exports and a change affects only one, so each
//! export's JSON is cached.

use super::{StatusReporter, read};
use sealane_agent_model::catalog::ExportShard;
use sealane_agent_model::shared_map::{SharedMap, changed};
use sealane_core::name::ServiceKey;
use sealane_core::reply::Refusal;
use sealane_core::text::escape_control;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The JSON line of an empty `exports` map, where the cached exports are inserted. It occurs only once, because nested lines
/// are indented further.
const EMPTY_EXPORTS_LINE: &str = "\n  \"exports\": {}";

/// The cache for rendering `status.json`: the last inputs, and the JSON fragments built from them.
#[derive(Debug, Default)]
pub struct StatusJsonCache {
    shards: SharedMap<ServiceKey, ExportShard>,
    refused: Arc<BTreeMap<ServiceKey, Refusal>>,
    /// The JSON fragment of each export, by name.
    exports: BTreeMap<String, String>,
}

impl StatusJsonCache {
    /// Renders the current report.
    ///
    /// # Errors
    /// Fails if JSON serialization fails, which is a bug.
    pub fn render(&mut self, reporter: &StatusReporter) -> serde_json::Result<String> {
        let catalog = read(&reporter.catalog, Option::clone).unwrap_or_default();
        self.update_exports(&catalog.shards, read(&reporter.refused, Arc::clone))?;
        let text = escape_control(serde_json::to_string_pretty(&reporter.without_exports())?);
        let Some((before, after)) = text.split_once(EMPTY_EXPORTS_LINE).filter(|_| !self.exports.is_empty())
        else {
            return Ok(text);
        };
        let exports = self.exports.values().map(String::as_str).collect::<Vec<_>>().join(",\n");
        Ok([before, "\n  \"exports\": {\n", &exports, "\n  }", after].concat())
    }

    fn update_exports(
        &mut self,
        shards: &SharedMap<ServiceKey, ExportShard>,
        refused: Arc<BTreeMap<ServiceKey, Refusal>>,
    ) -> serde_json::Result<()> {
        let mut touched: BTreeSet<ServiceKey> = changed(&self.shards, shards).cloned().collect();
        if !Arc::ptr_eq(&self.refused, &refused) {
            let keys = self.refused.keys().chain(refused.keys());
            touched.extend(keys.filter(|key| self.refused.get(*key) != refused.get(*key)).cloned());
        }
        for service in &touched {
            let name = service.to_string();
            let Some(shard) = shards.get(service) else {
                self.exports.remove(&name);
                continue;
            };
            let report = serde_json::to_string_pretty(&shard.report(refused.get(service)))?;
            let line = format!("    \"{name}\": {}", report.replace('\n', "\n    "));
            self.exports.insert(name, escape_control(line));
        }
        (self.shards, self.refused) = (shards.clone(), refused);
        Ok(())
    }
}
