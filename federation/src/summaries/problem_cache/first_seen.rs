//! Tracks in memory when each problem began and which problem preceded it. Pure: the caller passes the time.

use sealane_core::diagnostics::problem::{Code, Problem, Severity, Subject};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::time::Millis;
use sealane_trust::clock;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A problem that was gone this long (two diagnosis runs) counts as new when it returns.
const PAUSE: Duration = Duration::from_secs(12);
/// How long a resolved problem is remembered, so that the next one does not inherit its start time.
const FORGET: Duration = Duration::from_secs(300);
/// How long after a problem was last seen agents may still report calls that failed because of it.
const ECHO: Duration = Duration::from_secs(30);
/// Maximum number of tracked problems. Further ones get no start time.
const MOST: usize = 10_000;

/// A start time is recomputed for each response and varies by a few milliseconds. Within this window the first value is
/// kept, so that unchanged responses stay identical.
const SAME_MS: u64 = 1_000;

/// Tracks when each problem began.
#[derive(Debug, Default)]
pub(crate) struct Since(BTreeMap<(Code, Subject), Seen>);

#[derive(Debug)]
struct Seen {
    first: Instant,
    last: Instant,
    /// Whether the problem was absent from a later diagnosis.
    is_gone: bool,
    /// The start time reported to clients.
    told: Millis,
    /// When the preceding problem was last seen. Callers cannot distinguish the two, and report the earlier one's start.
    not_before: Millis,
}

impl Since {
    /// Records a full diagnosis. Tracked problems that it lacks are resolved, except those of individual administrators.
    pub(crate) fn look(&mut self, at: Instant, now: Millis, problems: &mut [Problem]) {
        let present: BTreeSet<_> = problems.iter().map(|problem| (problem.code, &problem.subject)).collect();
        for ((code, subject), seen) in &mut self.0 {
            seen.is_gone |=
                !present.contains(&(*code, subject)) && !matches!(subject, Subject::Administrator(_));
        }
        let is_recent = |(code, _): &(Code, Subject), seen: &Seen| {
            seen.is_gone && *code != Code::CallsFail && at.saturating_duration_since(seen.last) < ECHO
        };
        let ended = self.0.iter().filter(|(key, seen)| is_recent(key, seen));
        let ended: Vec<_> =
            ended.map(|(key, seen)| (key.clone(), seen.told, time_of(seen.last, at, now))).collect();
        let news = problems.iter_mut().filter_map(|problem| {
            let cause = ended
                .iter()
                .filter(|(key, _, last)| is_echo(problem, key, *last))
                .max_by_key(|(.., last)| *last);
            let Some(((code, _), since, _)) = cause else { return Some(problem) };
            (problem.severity, problem.since) = (Severity::Notice, Some(*since));
            problem.next_step = format!(
                "no action needed: these calls probably failed because of the problem `{code}`, which is \
                 resolved. If calls still fail, this becomes an error within {} seconds",
                ECHO.as_secs()
            );
            None
        });
        self.fill(at, now, news);
        problems.sort_by_key(|problem| Reverse(problem.severity));
    }

    /// Fills in missing start times, and keeps reported ones stable.
    pub(crate) fn fill<'a>(
        &mut self,
        at: Instant,
        now: Millis,
        problems: impl IntoIterator<Item = &'a mut Problem>,
    ) {
        let age = |seen: &Seen| at.saturating_duration_since(seen.last);
        self.0.retain(|_, seen| age(seen) < FORGET);
        let over = self.over(at, now);
        for problem in problems {
            let key = (problem.code, problem.subject.clone());
            if self.0.len() >= MOST && !self.0.contains_key(&key) {
                continue;
            }
            let is_back = self.0.get(&key).is_some_and(|seen| seen.is_gone && age(seen) >= PAUSE);
            let earlier = if is_back { self.0.remove(&key) } else { None };
            let earlier =
                earlier.filter(|_| is_dated_by_calls(problem)).map(|seen| time_of(seen.last, at, now));
            let not_before = service(&problem.subject).and_then(|(service, cluster)| {
                let is_there = |there: &Option<_>| there.is_none() || cluster.is_none() || there == cluster;
                over.get(service)?.iter().filter(|(there, _)| is_there(there)).map(|(_, last)| *last).max()
            });
            let (told, not_before) =
                (problem.since.unwrap_or(now), not_before.max(earlier).unwrap_or_default());
            let seen =
                self.0.entry(key).or_insert(Seen { first: at, last: at, is_gone: false, told, not_before });
            (seen.last, seen.is_gone) = (at, false);
            let since = problem.since.filter(|since| *since >= seen.not_before);
            let since = since.unwrap_or_else(|| time_of(seen.first, at, now));
            if since.0.abs_diff(seen.told.0) > SAME_MS {
                seen.told = since;
            }
            problem.since = Some(seen.told);
        }
    }

    /// When each resolved service problem was last seen. A `calls-fail` that disappears was explained, not resolved.
    fn over(&self, at: Instant, now: Millis) -> Over {
        let mut over = Over::new();
        for ((code, subject), seen) in &self.0 {
            let is_over = *code != Code::CallsFail && seen.is_gone;
            if let Some((service, cluster)) = service(subject).filter(|_| is_over) {
                over.entry(service.clone()).or_default().push((cluster.clone(), time_of(seen.last, at, now)));
            }
        }
        over
    }
}

/// Whether these unexplained calls stem from an earlier problem that was seen until `last`.
fn is_echo(problem: &Problem, (code, earlier): &(Code, Subject), last: Millis) -> bool {
    let Some((called, there)) = service(&problem.subject).filter(|_| problem.code == Code::CallsFail) else {
        return false;
    };
    let is_on_the_way = match earlier {
        // The refused export may have been a misspelling of the called name.
        Subject::Service(service, _) if *code == Code::ExportRefused => service.namespace == called.namespace,
        Subject::Service(service, _) => service == called,
        Subject::Cluster(cluster) => {
            matches!(code, Code::GatewayUnreachable | Code::ClusterGone)
                && there.as_ref().is_none_or(|there| there == cluster)
        }
        _ => false,
    };
    is_on_the_way && problem.since.is_some_and(|began| began <= last)
}

/// Whether the problem's start time comes from failed calls. Agents merge calls that fail less than a minute apart into one
/// failure.
fn is_dated_by_calls(problem: &Problem) -> bool {
    service(&problem.subject).is_some()
        || matches!(
            problem.code,
            Code::GatewayUnreachable | Code::NamespaceMissing | Code::ImporterNotAllowed
        )
}

/// For each service, the cluster and end time of its resolved problems.
type Over = BTreeMap<ServiceKey, Vec<(Option<ClusterName>, Millis)>>;

fn service(subject: &Subject) -> Option<(&ServiceKey, &Option<ClusterName>)> {
    match subject {
        Subject::Service(service, cluster) => Some((service, cluster)),
        _ => None,
    }
}

/// The wall-clock time of `then`, given that it is `now` at `at`.
fn time_of(then: Instant, at: Instant, now: Millis) -> Millis {
    Millis(now.0.saturating_sub(clock::millis(at.saturating_duration_since(then))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::identity::ServerId;

    fn problem(server: u64, since: Option<Millis>) -> Problem {
        Problem {
            code: Code::ServerUnreachable,
            severity: Severity::Warning,
            subject: Subject::Server(ServerId(server)),
            since,
            affects: String::new(),
            message: String::new(),
            next_step: String::new(),
        }
    }

    #[test]
    fn a_problem_began_when_it_was_first_seen_until_it_was_gone_for_long() {
        let (start, mut since) = (Instant::now(), Since::default());
        let mut seen = |s: u64, problems: &[Problem]| {
            let mut problems = problems.to_vec();
            since.look(start + Duration::from_secs(s), Millis(1_000_000 + s * 1_000), &mut problems);
            problems.iter().map(|problem| problem.since.unwrap().0).collect::<Vec<_>>()
        };
        let (one, two) = (problem(1, None), problem(2, None));
        assert_eq!(seen(0, std::slice::from_ref(&one)), [1_000_000]);
        assert_eq!(seen(5, &[two.clone(), one.clone()]), [1_005_000, 1_000_000]);
        assert_eq!(seen(10, &[]), Vec::<u64>::new());
        assert_eq!(seen(15, std::slice::from_ref(&one)), [1_000_000], "it came back at once");
        assert_eq!(seen(20, &[two]), [1_020_000], "it was gone for too long");
        assert_eq!(seen(40, &[problem(1, Some(Millis(5)))]), [5], "the state knows better");
    }

    #[test]
    fn a_problem_of_a_service_began_after_the_one_that_it_follows() {
        let after = |earlier: Code| {
            let (start, mut since) = (Instant::now(), Since::default());
            let subject = Subject::Service("shop/cart".parse().unwrap(), None);
            let mut seen = |s: u64, code: Code| {
                let mut problems =
                    [Problem { code, subject: subject.clone(), ..problem(1, Some(Millis(900_000))) }];
                since.look(start + Duration::from_secs(s), Millis(1_000_000 + s * 1_000), &mut problems);
                problems[0].since.unwrap().0
            };
            [seen(0, earlier), seen(40, Code::ExportRefused), seen(400, Code::NoEndpoints)]
        };
        assert_eq!(after(Code::ManifestInvalid), [900_000, 1_040_000, 900_000]);
        assert_eq!(after(Code::ExportRefused), [900_000; 3], "this server was too busy to look in between");
        assert_eq!(after(Code::CallsFail), [900_000; 3], "these calls are explained now");
    }

    #[test]
    fn a_problem_that_comes_back_does_not_get_the_time_of_its_first_calls() {
        let (start, mut since) = (Instant::now(), Since::default());
        let subject = Subject::Service("shop/cart".parse().unwrap(), None);
        let mut seen = |s: u64, count: usize| {
            let one = Problem {
                code: Code::NoEndpoints,
                subject: subject.clone(),
                ..problem(1, Some(Millis(900_000)))
            };
            let mut problems = vec![one; count];
            since.look(start + Duration::from_secs(s), Millis(1_000_000 + s * 1_000), &mut problems);
            problems.first().map(|problem| problem.since.unwrap().0)
        };
        assert_eq!(
            [seen(0, 1), seen(5, 0), seen(30, 1), seen(35, 1)],
            [Some(900_000), None, Some(1_030_000), Some(1_030_000)]
        );
    }

    #[test]
    fn calls_that_failed_before_a_repair_are_no_new_error_unless_they_go_on() {
        let after = |(code, subject): (Code, Subject), began: u64| {
            let (start, mut since) = (Instant::now(), Since::default());
            let mut seen = |s: u64, problem: Problem| {
                let mut problems = [problem];
                since.look(start + Duration::from_secs(s), Millis(1_000_000 + s * 1_000), &mut problems);
                (problems[0].severity, problems[0].since.unwrap().0)
            };
            seen(0, Problem { code, subject, ..problem(1, Some(Millis(990_000))) });
            let subject = Subject::Service("shop/cart".parse().unwrap(), Some("west".parse().unwrap()));
            let calls = Problem { code: Code::CallsFail, subject, ..problem(1, Some(Millis(began))) };
            [5, 30].map(|s| seen(s, Problem { severity: Severity::Error, ..calls.clone() }))
        };
        let idle = |service: &str| (Code::NoEndpoints, Subject::Service(service.parse().unwrap(), None));
        let cut = |cluster: &str| (Code::GatewayUnreachable, Subject::Cluster(cluster.parse().unwrap()));
        let echo = (Severity::Notice, 990_000);
        assert_eq!(after(idle("shop/cart"), 991_000), [echo, (Severity::Error, 1_030_000)]);
        assert_eq!(after(cut("west"), 991_000)[0], echo);
        assert_eq!(after((Code::ExportRefused, idle("shop/crat").1), 991_000)[0], echo);
        for (earlier, began) in
            [(idle("shop/pay"), 991_000), (cut("north"), 991_000), (idle("shop/cart"), 1_002_000)]
        {
            assert_eq!(after(earlier, began), [(Severity::Error, began); 2]);
        }
    }

    #[test]
    fn a_time_that_is_computed_anew_is_told_as_before_unless_it_is_another() {
        let (start, mut since) = (Instant::now(), Since::default());
        let mut seen = |ms: u64, now: u64, said: Option<u64>| {
            let mut problems = [problem(1, said.map(Millis))];
            since.look(start + Duration::from_millis(ms), Millis(now), &mut problems);
            problems[0].since.unwrap().0
        };
        assert_eq!(seen(0, 1_000_000, None), 1_000_000);
        assert_eq!(seen(5_000, 1_005_007, None), 1_000_000, "the clocks differ a little");
        assert_eq!(seen(6_000, 1_007_001, None), 1_001_001, "the clock was set");
        assert_eq!(seen(7_000, 1_008_000, Some(990_000)), 990_000, "a summary knows more");
        assert_eq!(seen(8_000, 1_009_000, Some(991_000)), 990_000);
        assert_eq!(seen(9_000, 1_010_000, Some(991_001)), 991_001);
    }
}
