//! Checks every interface that reports problems.

use super::world::World;
use anyhow::{Context, Result, bail, ensure};
use sealane_api::Problem;
use sealane_client::credentials::Context as AdminContext;
use sealane_client::problems::Problems;
use sealane_core::diagnostics::problem::Code;
use sealane_demo::harness::wait;
use sealane_runtime::egress::Egress;
use sealane_runtime::https::Client;
use sealane_tests::PATIENCE;
use sealane_trust::tls::ALPN_HTTP1;
use std::time::Duration;

/// The delay between polls, each of which runs a command.
const PAUSE: Duration = Duration::from_millis(500);
/// The timeout and the maximum size for loading a page.
const LOADING: Duration = Duration::from_secs(5);
const PAGE: usize = 1024 * 1024;

impl World {
    /// Waits until every interface shows the problem with this code, subject and cause. Add any new such interface here.
    pub(super) async fn shown_everywhere(&self, code: Code, subject: &str, cause: &str) -> Result<()> {
        let is_it = |problem: &Problem| {
            is_of(problem, code, subject) && problem.message.contains(cause) && !problem.next_step.is_empty()
        };
        wait::until_true(&format!("{code} of {subject} is shown"), PATIENCE, async || {
            let found = self.status().await?;
            let Some(problem) = found.problems.iter().find(|problem| is_it(problem)) else {
                tokio::time::sleep(PAUSE).await;
                bail!("there are only these: {}", list(&found));
            };
            ensure!(problem.docs == format!("/ui/problems/{code}"), "it leads to no page: {problem:?}");
            let text = self.federation.sealane(&["status"]).await?;
            ensure!(text.contains(&format!(": {subject}: {code}")), "the text does not say it: {text}");
            let answer = self.federation.client()?.problems().await?.context("the API has no problems")?;
            ensure!(answer.problems.iter().any(is_it), "the API does not say it: {}", list(&answer));
            let page = self.page().await?;
            ensure!(page.contains(&format!(">{code}<")) && page.contains(cause), "the page lacks it: {page}");
            if let Some(prometheus) = &self.prometheus {
                let alerting = prometheus.alerting().await?;
                let is_told = prometheus.alerts_of(code.as_str(), subject).await?;
                ensure!(is_told, "no alert concerns {subject}; there are some of these codes: {alerting:?}");
            }
            Ok(true)
        })
        .await?;
        Ok(())
    }

    /// Waits until the problem with this code and subject is resolved.
    pub(super) async fn is_over(&self, code: Code, subject: &str) -> Result<()> {
        wait::until_true(&format!("{code} of {subject} is over"), PATIENCE, async || {
            let found = self.status().await?;
            if found.problems.iter().any(|problem| is_of(problem, code, subject)) {
                tokio::time::sleep(PAUSE).await;
                bail!("it is still there: {}", list(&found));
            }
            Ok(true)
        })
        .await?;
        Ok(())
    }

    /// The problems page of the first server, which runs throughout the test.
    async fn page(&self) -> Result<String> {
        let tls = AdminContext::load(&self.federation.context)?.tls(&[ALPN_HTTP1]);
        let client = Client { tls, egress: Egress::default(), connect: LOADING, answer: LOADING, most: PAGE };
        let server = self.federation.servers.first().context("there is no server")?;
        let (status, page) = client.get(&format!("https://{}/ui/problems", server.status)).await?;
        let page = String::from_utf8_lossy(&page).into_owned();
        ensure!(status.is_success(), "the page of problems is {status}: {page}");
        Ok(page)
    }

    /// The problems that `sealane status` reports.
    async fn status(&self) -> Result<Problems> {
        let said = self.federation.sealane(&["status", "-o", "json"]).await?;
        serde_json::from_str(&said).with_context(|| format!("it names no problems: {said}"))
    }
}

fn is_of(problem: &Problem, code: Code, subject: &str) -> bool {
    problem.code == code.as_str() && problem.subject.to_string() == subject
}

/// Lists all problems, for a failure message.
fn list(all: &Problems) -> String {
    let said = |problem: &Problem| format!("{} of {} ({})", problem.code, problem.subject, problem.message);
    all.problems.iter().map(said).collect::<Vec<_>>().join("; ")
}
