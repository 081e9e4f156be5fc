//! Upgrades and rolls back Sealane in the documented order.

use super::{CLUSTER, CRDS, FEDERATION, Product, values};
use crate::clusters::Environment;
use anyhow::{Context, Result};
use futures::future::try_join_all;
use serde_json::json;

impl Environment {
    /// Upgrades every Helm release to `product` and waits for each rollout: CRDs, then the federation, then the agents. The
    /// nodes must already have the new image.
    ///
    /// # Errors
    /// Fails if Helm fails or a component does not become ready.
    pub async fn upgrade(&self, product: &Product) -> Result<()> {
        let first = self.plans().next().context("no clusters")?;
        let version = product.version();
        for plan in self.plans() {
            self.release("upgrade", plan, CRDS, &json!({}), product).await?;
        }
        let federation = values::federation(first, product.servers);
        self.release("upgrade", first, FEDERATION, &federation, product).await?;
        self.rolled_out(&first.name, "statefulset/sealane-federation").await?;
        self.log_progress(&first.name, &format!("the servers are of {version}"));
        try_join_all(self.plans().map(async |plan| {
            self.release("upgrade", plan, CLUSTER, &product.values_of(plan), product).await?;
            self.rolled_out(&plan.name, "statefulset/sealane-agent").await?;
            self.log_progress(&plan.name, &format!("the agents are of {version}"));
            anyhow::Ok(())
        }))
        .await?;
        Ok(())
    }

    /// Rolls every release back to its previous revision, in reverse upgrade order, and waits for the rollouts.
    ///
    /// # Errors
    /// Fails if Helm fails or a component does not become ready.
    pub async fn roll_back(&self) -> Result<()> {
        let first = self.plans().next().context("no clusters")?;
        try_join_all(self.plans().map(async |plan| {
            self.helm(&plan.name, &["rollback", CLUSTER]).await?;
            self.rolled_out(&plan.name, "statefulset/sealane-agent").await?;
            self.log_progress(&plan.name, "the agents are what they were before");
            anyhow::Ok(())
        }))
        .await?;
        self.helm(&first.name, &["rollback", FEDERATION]).await?;
        self.rolled_out(&first.name, "statefulset/sealane-federation").await?;
        self.log_progress(&first.name, "the servers are what they were before");
        for plan in self.plans() {
            self.helm(&plan.name, &["rollback", CRDS]).await?;
        }
        Ok(())
    }
}
