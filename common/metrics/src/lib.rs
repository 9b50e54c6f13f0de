//! Metrics for Prometheus.
//!
//! There are two kinds of metrics:
//!
//! - Events are counted where they happen, in a `static` from [`counter`] or [`durations`]. This only takes a few
//!   atomic operations.
//! - State, such as the number of tasks, is computed from a snapshot for each scrape, and added to a [`Sample`].
//!
//! Counters are shared by the whole process. If several nodes run in one process, as in tests, each counter is the sum
//! over all nodes.
//!
//! # Boundaries
//! This crate does not serve HTTP; the `node` crate does. It does not know the meaning of any metric.

mod process;

use std::collections::BTreeMap;

use prometheus::{
    CounterVec, GaugeVec, HistogramOpts, IntGaugeVec, Opts, TextEncoder, core::Collector as _,
    proto::MetricFamily, register_histogram, register_histogram_vec, register_int_counter,
    register_int_counter_vec, register_int_gauge,
};
pub use prometheus::{Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, TEXT_FORMAT};

/// Upper bounds of the buckets for durations, in seconds. A transaction takes about a millisecond, and a
/// call that takes longer than ten seconds has failed.
const SECONDS: [f64; 16] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];

/// The reason why a registration cannot fail: each name is a valid literal, and only one `static` registers it.
const VALID: &str = "the name is valid and not taken";

/// Creates a counter of events. Its name must end in `_total`.
pub fn counter(name: &str, help: &str) -> IntCounter {
    register_int_counter!(name, help).expect(VALID)
}

/// Creates a counter for each value of a label. There must be only a few values, and none of them may come from
/// clients.
pub fn counters(name: &str, help: &str, label: &str) -> IntCounterVec {
    register_int_counter_vec!(name, help, &[label]).expect(VALID)
}

/// Creates a gauge, for state that cannot be computed at scrape time.
pub fn gauge(name: &str, help: &str) -> IntGauge {
    register_int_gauge!(name, help).expect(VALID)
}

/// Creates a histogram of durations. Its name must end in `_seconds`.
pub fn durations(name: &str, help: &str) -> Histogram {
    let options = HistogramOpts::new(name, help).buckets(SECONDS.to_vec());
    register_histogram!(options).expect(VALID)
}

/// Creates a histogram of durations for each value of a label. The rules of [`counters`] apply.
pub fn durations_by(name: &str, help: &str, label: &str) -> HistogramVec {
    let options = HistogramOpts::new(name, help).buckets(SECONDS.to_vec());
    register_histogram_vec!(options, &[label]).expect(VALID)
}

/// The metrics that are computed for one scrape.
#[derive(Debug, Default)]
pub struct Sample {
    families: Vec<MetricFamily>,
}

impl Sample {
    /// Adds a gauge.
    pub fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.gauges(name, help, [], [([], value)]);
    }

    /// Adds a gauge with a value for each set of label values. If there are none, the metric is omitted.
    pub fn gauges<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        labels: [&str; N],
        values: impl IntoIterator<Item = ([String; N], u64)>,
    ) {
        let gauges = IntGaugeVec::new(Opts::new(name, help), &labels).expect(VALID);
        for (labels, value) in values {
            let value = i64::try_from(value).unwrap_or(i64::MAX);
            gauges.with_label_values(&labels).set(value);
        }
        let families = gauges.collect();
        let filled = families
            .into_iter()
            .filter(|family| !family.get_metric().is_empty());
        self.families.extend(filled);
    }

    /// Like [`Self::gauges`], for values that are measured elsewhere. A name that ends with `_total` is a counter.
    pub fn numbers<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        labels: [&str; N],
        values: impl IntoIterator<Item = ([String; N], f64)>,
    ) {
        let (options, values) = (Opts::new(name, help), values.into_iter());
        let families = if name.ends_with("_total") {
            let counters = CounterVec::new(options, &labels).expect(VALID);
            values.for_each(|(labels, value)| counters.with_label_values(&labels).inc_by(value));
            counters.collect()
        } else {
            let gauges = GaugeVec::new(options, &labels).expect(VALID);
            values.for_each(|(labels, value)| gauges.with_label_values(&labels).set(value));
            gauges.collect()
        };
        let filled = families
            .into_iter()
            .filter(|it| !it.get_metric().is_empty());
        self.families.extend(filled);
    }

    /// Adds a gauge that counts how often each label value occurs. Values in `all` that never occur are reported as 0.
    /// The values are converted to lower case, as in SwarmKit.
    pub fn counts(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        all: impl IntoIterator<Item = &'static str>,
        seen: impl IntoIterator<Item = &'static str>,
    ) {
        let mut counts: BTreeMap<_, u64> = all.into_iter().map(|value| (value, 0)).collect();
        for value in seen {
            *counts.entry(value).or_default() += 1;
        }
        let counts = counts.into_iter();
        let counts = counts.map(|(value, count)| ([value.to_ascii_lowercase()], count));
        self.gauges(name, help, [label], counts);
    }

    /// Returns all metrics in the text format of Prometheus ([`TEXT_FORMAT`]): this sample, the counters, and the CPU
    /// time, memory and open files of the process.
    pub fn encode(mut self) -> String {
        // Without `/proc`, the metrics of the process are missing.
        let _ = process::sample(&mut self);
        let families = [self.families, prometheus::gather()].concat();
        let text = TextEncoder::new().encode_to_string(&families);
        text.expect("no family is empty or without a name")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scrape_has_the_sample_the_counters_and_the_process() {
        counter("events_total", "Events.").inc();
        durations("work_seconds", "Work.").observe(0.002);
        let mut sample = Sample::default();
        sample.gauge("answer", "The answer.", 42);
        let states = [("up", 1), ("a \"b\"\n", 2)];
        let states = states.map(|(state, count)| ([state.to_owned()], count));
        sample.gauges("hosts", "Hosts by state.", ["state"], states);
        sample.gauges("none", "Nothing.", ["state"], []);
        sample.counts("tasks", "Tasks.", "state", ["NEW", "LATE"], ["NEW", "NEW"]);
        let text = sample.encode();
        for line in [
            "# TYPE answer gauge",
            "answer 42",
            "hosts{state=\"up\"} 1",
            "hosts{state=\"a \\\"b\\\"\\n\"} 2",
            "tasks{state=\"late\"} 0",
            "tasks{state=\"new\"} 2",
            "events_total 1",
            "work_seconds_bucket{le=\"0.001\"} 0",
            "work_seconds_bucket{le=\"0.0025\"} 1",
        ] {
            assert!(text.lines().any(|it| it == line), "{line} in\n{text}");
        }
        assert!(text.contains("\nprocess_resident_memory_bytes "), "{text}");
        assert!(!text.contains("none"), "{text}");
    }
}
