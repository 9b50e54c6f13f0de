//! Combining many small writes into few transactions.

use futures_util::future::try_join_all;
use skep_store::{Error, Store, Tx, split};

/// Runs `write` for every item and waits until everything is committed.
///
/// Each transaction has at most [`skep_store::MAX_CHANGES_PER_BATCH`] items, and does not wait for the commit
/// of the previous one. `size` estimates the size of an item's change in bytes. `write` may also do
/// nothing. If a transaction fails, others may still be committed.
pub(crate) async fn write_all<T: Sync>(
    store: &Store,
    items: &[T],
    size: impl Fn(&T) -> usize,
    write: impl Fn(&mut Tx, &T) -> Result<(), Error>,
) -> Result<(), Error> {
    let write = &write;
    let transactions = split(items, size)
        .into_iter()
        .map(|items| store.update(move |tx| items.iter().try_for_each(|item| write(tx, item))));
    try_join_all(transactions).await.map(drop)
}
