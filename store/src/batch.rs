//! Dividing many writes among transactions.

use crate::{MAX_CHANGES_PER_BATCH, MAX_PROPOSAL_BYTES};

/// The largest estimated size of a transaction in bytes. The remainder of the real limit is a
/// reserve for objects that have grown since the estimate.
const MAX_BATCH_BYTES: usize = MAX_PROPOSAL_BYTES / 2;

/// Splits `items` into parts that fit into a transaction each: at most [`MAX_CHANGES_PER_BATCH`]
/// items and half of [`MAX_PROPOSAL_BYTES`]. An item that is too large alone gets its own part.
pub fn split<T>(items: &[T], size: impl Fn(&T) -> usize) -> Vec<&[T]> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut bytes = 0_usize;
    for (at, item) in items.iter().enumerate() {
        let size = size(item);
        let full =
            at - start == MAX_CHANGES_PER_BATCH || bytes.saturating_add(size) > MAX_BATCH_BYTES;
        if full && at > start {
            parts.push(&items[start..at]);
            (start, bytes) = (at, 0);
        }
        bytes = bytes.saturating_add(size);
    }
    if start < items.len() {
        parts.push(&items[start..]);
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lengths(items: &[usize]) -> Vec<usize> {
        split(items, |size| *size)
            .iter()
            .map(|part| part.len())
            .collect()
    }

    #[test]
    fn transactions_stay_below_both_limits() {
        assert_eq!(lengths(&[]), Vec::<usize>::new());
        assert_eq!(lengths(&[1; 450]), [200, 200, 50]);
        let third = MAX_BATCH_BYTES / 3;
        assert_eq!(lengths(&[third; 7]), [3, 3, 1]);
        assert_eq!(
            lengths(&[usize::MAX, 1, usize::MAX]),
            [1, 1, 1],
            "an oversized item gets its own part"
        );
    }
}
