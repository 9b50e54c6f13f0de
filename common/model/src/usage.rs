//! Adds up samples of use.

use std::collections::BTreeMap;

use skep_proto::skep::{Traffic, UsageSample};

/// Adds the figures of a sample to a sum.
pub fn add(sum: &mut UsageSample, sample: &UsageSample) {
    sum.cpus += sample.cpus;
    sum.memory = sum.memory.saturating_add(sample.memory);
    for (sum, traffic) in [
        (&mut sum.network, sample.network),
        (&mut sum.disk, sample.disk),
    ] {
        if let Some(Traffic { input, output }) = traffic {
            let sum = sum.get_or_insert_default();
            (sum.input, sum.output) = (
                sum.input.saturating_add(input),
                sum.output.saturating_add(output),
            );
        }
    }
}

/// Adds up the samples with the same time. The oldest comes first.
pub fn sum<'a>(samples: impl IntoIterator<Item = &'a UsageSample>) -> Vec<UsageSample> {
    let mut sums = BTreeMap::new();
    for sample in samples {
        let empty = UsageSample {
            at: sample.at,
            ..Default::default()
        };
        add(sums.entry(sample.at).or_insert(empty), sample);
    }
    sums.into_values().collect()
}
