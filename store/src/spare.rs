//! The previously published tables, reused to build the next ones.
//!
//! The tables are persistent maps: changing a node of the tree that another snapshot still refers to
//! copies that node. The published snapshot refers to every node, so building the next tables from it
//! would copy a lot. The previous snapshot, however, usually has no readers left. The store therefore
//! applies the missing changes to those older tables in place, and the two sets alternate.

use std::sync::Arc;

use crate::{Change, table::Tables};

/// The number of changes after which all sets of tables share their tree nodes again. Each set that is changed in place
/// builds up its own copy of the data. Without sharing, each object would stay in memory several times. After sharing,
/// the next change of each node copies it, so this must be rare.
const SHARE_AFTER: usize = 16 * 1024;

/// The tables to reuse. Empty at the start and after a restored snapshot.
#[derive(Debug, Default)]
pub(crate) struct Spare {
    last: Option<Last>,
    /// The number of changes since the tables last shared all nodes.
    apart: usize,
}

/// Tables that were published, and the changes that lead to the next published ones.
#[derive(Debug)]
struct Last {
    tables: Arc<Tables>,
    changes: Vec<Change>,
}

impl Spare {
    /// Returns tables equal to the `published` ones. If nothing else refers to the older tables, this updates and
    /// returns them. Otherwise it clones `published`.
    pub(crate) fn take(&mut self, published: &Arc<Tables>) -> Arc<Tables> {
        if self.is_due() {
            *self = Self::default();
        }
        if let Some(mut last) = self.last.take()
            && let Some(tables) = Arc::get_mut(&mut last.tables)
        {
            for change in &last.changes {
                change.apply(tables);
            }
            return last.tables;
        }
        published.clone()
    }

    /// Stores tables that have just been replaced, and the changes that lead to their successor.
    pub(crate) fn put(&mut self, tables: Arc<Tables>, changes: &[Change]) {
        self.apart += changes.len();
        self.last = Some(Last {
            tables,
            changes: changes.to_vec(),
        });
    }

    /// Whether the tables must share their nodes again. The next [`Self::take`] does it.
    pub(crate) fn is_due(&self) -> bool {
        self.apart >= SHARE_AFTER
    }
}
