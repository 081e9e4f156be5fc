//! Time series as SVG. Positions are percentages, so a chart takes any width and its text keeps its size.
//! `assets/chart.js` adds the cursor.

use crate::components::NO_VALUE;
use maud::{Markup, html};
use sealane_api::HistoryEntry;
use sealane_api::requests::{RequestPoint, RequestStats};
use sealane_core::time::Millis;
use sealane_trust::clock;
use serde_json::{Value, json};

/// A line has a gap where two points are further apart.
const MAX_POINT_DISTANCE_MS: u64 = 45_000;
const MINUTE_MS: u64 = 60_000;

/// How far a chart looks back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimeRange {
    /// The duration, as URLs and the API write it.
    pub(crate) name: &'static str,
    minutes: u64,
    tick_minutes: u64,
}

impl TimeRange {
    /// A server keeps one hour.
    pub(crate) const ALL: [TimeRange; 4] = [
        TimeRange { name: "5m", minutes: 5, tick_minutes: 1 },
        TimeRange { name: "15m", minutes: 15, tick_minutes: 5 },
        TimeRange { name: "30m", minutes: 30, tick_minutes: 10 },
        TimeRange { name: "1h", minutes: 60, tick_minutes: 15 },
    ];
    pub(crate) const DEFAULT: TimeRange = TimeRange::ALL[1];

    /// The horizontal position in percent; `None` before the range.
    fn x(self, age_ms: u64) -> Option<f64> {
        let span = self.minutes * MINUTE_MS;
        Some((span.checked_sub(age_ms)? * 1_000 / span) as f64 / 10.0)
    }
}

/// One line of a chart.
pub(crate) struct Series {
    pub(crate) name: &'static str,
    /// A CSS class.
    pub(crate) colour: &'static str,
    pub(crate) value: fn(&RequestStats) -> Option<f64>,
}

pub(crate) struct Chart {
    pub(crate) title: &'static str,
    pub(crate) series: &'static [Series],
    pub(crate) format: fn(f64) -> String,
    /// The vertical axis reaches at least this value.
    pub(crate) min_top: f64,
}

/// What all charts of a page share.
pub(crate) struct Timeline<'a> {
    pub(crate) points: &'a [RequestPoint],
    /// Each is marked with a vertical line.
    pub(crate) changes: &'a [HistoryEntry],
    pub(crate) range: TimeRange,
    pub(crate) now: Millis,
}

impl Timeline<'_> {
    /// The points in the range, each with its horizontal position.
    pub(crate) fn visible(&self) -> impl Iterator<Item = (f64, &RequestPoint)> {
        self.points.iter().filter_map(|point| Some((self.range.x(point.age_ms)?, point)))
    }

    /// The time of day in UTC, as HH:MM:SS.
    fn time(&self, age_ms: u64) -> String {
        let seconds = self.now.0.saturating_sub(age_ms) / 1_000;
        format!("{:02}:{:02}:{:02}", seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60)
    }

    fn time_axis(&self) -> Markup {
        let step = self.range.tick_minutes * MINUTE_MS;
        let ticks = (0..)
            .map(|tick| self.now.0 % step + tick * step)
            .map_while(|age| Some((self.range.x(age)?, age)));
        html! {
            @for (x, age_ms) in ticks {
                line x1={ (x) "%" } x2={ (x) "%" } y2="100%" {}
                text x={ (x) "%" } y="100%" dy="16" text-anchor="middle" { (self.time(age_ms)[..5]) }
            }
        }
    }

    fn change_markers(&self) -> Markup {
        html! {
            @for change in self.changes {
                @if let Some(x) = clock::parse(&change.at).and_then(|at| self.range.x(self.now.since(at))) {
                    line.change x1={ (x) "%" } x2={ (x) "%" } y2="100%" { title { (change.what) } }
                }
            }
        }
    }

    /// The SVG paths of a series in a square of 100 units: its line, and the area below it.
    fn paths(&self, series: &Series, top: f64) -> (String, String) {
        let points = Vec::from_iter(self.visible().filter_map(|(x, point)| {
            Some((point.age_ms, x, 100.0 - 100.0 * (series.value)(&point.stats)? / top))
        }));
        let runs = points.chunk_by(|one, next| one.0.abs_diff(next.0) <= MAX_POINT_DISTANCE_MS);
        runs.map(|run| {
            let line = Vec::from_iter(run.iter().map(|(_, x, y)| format!("{x} {y:.1}"))).join("L");
            // `h0` draws a dot for a point without neighbours.
            (format!("M{line}h0"), format!("M{line}V100H{}Z", run[0].1))
        })
        .unzip()
    }
}

/// The smallest round number that is at least `value`, and whose half is round too.
fn axis_top(value: f64) -> f64 {
    let power = 10_f64.powf(value.log10().floor());
    [1.0, 2.0, 3.0, 4.0, 6.0, 8.0]
        .into_iter()
        .map(|step| step * power)
        .find(|top| *top >= value)
        .unwrap_or(10.0 * power)
}

impl Chart {
    fn top(&self, timeline: &Timeline<'_>) -> f64 {
        let values = timeline
            .visible()
            .flat_map(|(_, point)| self.series.iter().filter_map(|it| (it.value)(&point.stats)));
        axis_top(values.fold(self.min_top, f64::max))
    }

    fn plot(&self, timeline: &Timeline<'_>, top: f64) -> Markup {
        // Lines that stay at zero would hide each other. The legend has their values.
        let is_used =
            |series: &&Series| timeline.visible().any(|(_, point)| (series.value)(&point.stats) > Some(0.0));
        html! {
            svg viewBox="0 0 100 100" preserveAspectRatio="none" overflow="visible" {
                @for series in self.series.iter().take(1).chain(self.series.iter().skip(1).filter(is_used)) {
                    @let (line, area) = timeline.paths(series, top);
                    path class={ "area " (series.colour) } d=(area) {}
                    path class={ "line " (series.colour) } d=(line) {}
                }
            }
        }
    }

    /// The lines alone, in the size of a word.
    pub(crate) fn sparkline(&self, timeline: &Timeline<'_>) -> Markup {
        html! { svg.sparkline role="img" aria-label=(self.title) { (self.plot(timeline, self.top(timeline))) } }
    }

    pub(crate) fn render(&self, timeline: &Timeline<'_>) -> Markup {
        let Some((_, latest)) = timeline.visible().last() else { return html! {} };
        let time = |point: &RequestPoint| format!("{} UTC", timeline.time(point.age_ms));
        let values = |point: &RequestPoint| {
            Vec::from_iter(
                self.series
                    .iter()
                    .map(|it| (it.value)(&point.stats).map_or_else(|| NO_VALUE.to_owned(), self.format)),
            )
        };
        let samples = Value::from_iter(
            timeline
                .visible()
                .map(|(x, point)| json!({"x": x, "time": time(point), "values": values(point)})),
        );
        let top = self.top(timeline);
        html! {
            figure.chart data-samples=(samples.to_string()) {
                figcaption { (self.title) span.at { (time(latest)) } }
                svg tabindex="0" role="img" aria-label={ (self.title) ". The arrow keys select a time." } {
                    @for y in [0.0, 50.0, 100.0] {
                        line x2="100%" y1={ (y) "%" } y2={ (y) "%" } {}
                        text x="-8" y={ (y) "%" } dy="4" text-anchor="end" { ((self.format)(top * (1.0 - y / 100.0))) }
                    }
                    (timeline.time_axis())
                    (self.plot(timeline, top))
                    (timeline.change_markers())
                    line.cursor y2="100%" visibility="hidden" {}
                }
                ul.legend {
                    @for (series, value) in self.series.iter().zip(values(latest)) {
                        li class=(series.colour) { (series.name) " " b { (value) } }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_keeps_to_the_range_and_has_a_gap_where_there_were_no_requests() {
        let stats = RequestStats { per_second: 4.0, ..Default::default() };
        let points = [400_000, 300_000, 15_000, 0].map(|age_ms| RequestPoint { age_ms, stats });
        let timeline =
            Timeline { points: &points, changes: &[], range: TimeRange::ALL[0], now: Millis(3_690_000) };
        let series = Series { name: "", colour: "", value: |stats| Some(stats.per_second) };
        assert_eq!(timeline.paths(&series, 5.0).0, "M0 20.0h0M95 20.0L100 20.0h0");
        assert!(
            timeline
                .time_axis()
                .into_string()
                .contains(r#"x="90%" y="100%" dy="16" text-anchor="middle">01:01<"#)
        );
        assert_eq!([1.0, 4.5, 100.0, 9_000.0].map(axis_top), [1.0, 6.0, 100.0, 10_000.0]);
    }
}
