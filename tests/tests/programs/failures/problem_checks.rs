//! Checks every interface that reports problems.

use super::fixture::FailureFixture;
use anyhow::{Context, Result, bail, ensure};
use sealane_api::Problem;
use sealane_client::credentials::Context as AdminContext;
use sealane_client::problems::ProblemReport;
use sealane_demo::harness::wait;
use sealane_diagnostics::problem::Code;
use sealane_runtime::egress::Egress;
use sealane_runtime::https::HttpsClient;
use sealane_tests::WAIT_TIMEOUT;
use sealane_trust::tls::ALPN_HTTP1;
use std::time::Duration;

/// The delay between polls, each of which runs a command.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout and the maximum size for loading a page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_PAGE_BYTES: usize = 1024 * 1024;

impl FailureFixture {
    /// Waits until every user interface that reports problems shows the problem with this code, subject and cause. Add any
    /// new interface that reports problems to this check.
    pub(super) async fn shown_everywhere(&self, code: Code, subject: &str, cause: &str) -> Result<()> {
        let is_it = |problem: &Problem| {
            is_of(problem, code, subject) && problem.message.contains(cause) && !problem.next_step.is_empty()
        };
        wait::until_true(&format!("{code} of {subject} is shown"), WAIT_TIMEOUT, async || {
            let found = self.status().await?;
            let Some(problem) = found.problems.iter().find(|problem| is_it(problem)) else {
                tokio::time::sleep(POLL_INTERVAL).await;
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
    pub(super) async fn wait_until_resolved(&self, code: Code, subject: &str) -> Result<()> {
        wait::until_true(&format!("{code} of {subject} is over"), WAIT_TIMEOUT, async || {
            let found = self.status().await?;
            if found.problems.iter().any(|problem| is_of(problem, code, subject)) {
                tokio::time::sleep(POLL_INTERVAL).await;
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
        let client = HttpsClient {
            tls,
            egress: Egress::default(),
            connect_timeout: PAGE_TIMEOUT,
            response_timeout: PAGE_TIMEOUT,
            max_response_bytes: MAX_PAGE_BYTES,
        };
        let server = self.federation.servers.first().context("there is no server")?;
        let (status, page) = client.get(&format!("https://{}/ui/problems", server.status)).await?;
        let page = String::from_utf8_lossy(&page).into_owned();
        ensure!(status.is_success(), "the page of problems is {status}: {page}");
        Ok(page)
    }

    /// The problems that `sealane status` reports.
    async fn status(&self) -> Result<ProblemReport> {
        let output = self.federation.sealane(&["status", "-o", "json"]).await?;
        serde_json::from_str(&output).with_context(|| format!("it names no problems: {output}"))
    }
}

fn is_of(problem: &Problem, code: Code, subject: &str) -> bool {
    problem.code == code.as_str() && problem.subject.to_string() == subject
}

/// Lists all problems, for a failure message.
fn list(all: &ProblemReport) -> String {
    let describe =
        |problem: &Problem| format!("{} of {} ({})", problem.code, problem.subject, problem.message);
    all.problems.iter().map(describe).collect::<Vec<_>>().join("; ")
}
