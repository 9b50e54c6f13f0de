//! Serialised tables in the form of SwarmKit's `StoreSnapshot`.

use std::{
    io::{self, Write},
    num::NonZero,
    panic::resume_unwind,
    sync::Arc,
    thread,
};

use prost::{DecodeError, encoding};
use skep_proto::{unknown_field, v1::StoreSnapshot};

use crate::{
    Change, Error, Kind, Object, Snapshot, fields,
    object::table::{Part, Table, Tables},
};

/// The smallest number of objects for which decoding starts another thread.
const OBJECTS_PER_THREAD: usize = 1000;

/// Decoded tables of a snapshot, for [`crate::Store::restore`].
#[derive(Debug)]
pub struct Image(pub(crate) Arc<Tables>);

impl From<Snapshot> for Image {
    /// Shares the objects of the snapshot. O(1).
    fn from(snapshot: Snapshot) -> Self {
        Self(snapshot.tables().clone())
    }
}

/// The smallest write of [`Snapshot::write_to`] in bytes, except for the last one.
const PIECE_BYTES: usize = 64 * 1024;

impl Snapshot {
    /// Serialises the tables as a `StoreSnapshot`.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut data = Vec::with_capacity(self.encoded_len());
        self.write_to(&mut data)
            .expect("writing to a Vec cannot fail");
        data
    }
}

macro_rules! image {
    ($($table:ident = $tag:literal),*) => {
        impl Image {
            /// Decodes a serialised `StoreSnapshot` on all processors, without building the whole
            /// message in memory first.
            ///
            /// # Errors
            /// [`Error::CorruptSnapshot`], or [`Error::Newer`] if it has fields that this version
            /// of the program does not know.
            pub fn decode(data: &[u8]) -> Result<Self, Error> {
                #[derive(Default)]
                struct Fields<'a> { $($table: Vec<&'a [u8]>,)* }
                let mut fields = Fields::default();
                let mut known = true;
                fields::each(data, |field| {
                    match field.tag {
                        $($tag => fields.$table.push(field.message()?),)*
                        _ => known = false,
                    }
                    Ok(())
                })?;
                let tables = Tables { $($table: decode_table(&fields.$table, &mut known)?,)* };
                if !known && let Some(what) = unknown_field("StoreSnapshot", data) {
                    return Err(Error::Newer { place: "the snapshot".to_owned(), what });
                }
                Ok(Self(Arc::new(tables)))
            }
        }

        impl From<StoreSnapshot> for Image {
            fn from(snapshot: StoreSnapshot) -> Self {
                Self(Arc::new(Tables { $($table: table_of(snapshot.$table),)* }))
            }
        }

        impl Snapshot {
            /// Keeps the objects of these kinds for a later [`Self::changes_since`]. O(1).
            pub fn baseline(&self, kinds: &'static [Kind]) -> Baseline {
                let tables = Tables { $($table: self.tables().$table.baseline(kinds),)* };
                Baseline { kinds, tables: Box::new(tables) }
            }

            /// Converts the tables to a wire message.
            pub fn to_wire(&self) -> StoreSnapshot {
                StoreSnapshot {
                    $($table: self.tables().$table.all()
                        .map(|object| object.to_wire()).collect(),)*
                }
            }

            /// Returns the length in bytes of the serialised `StoreSnapshot`.
            pub fn encoded_len(&self) -> usize {
                let mut len = 0;
                $(for object in self.tables().$table.all() {
                    len += encoding::message::encoded_len($tag, &**object);
                })*
                len
            }

            /// Writes the tables as a serialised `StoreSnapshot`, in small pieces. Only one piece
            /// is in memory at a time. The length is always [`Self::encoded_len`].
            pub fn write_to(&self, out: &mut impl Write) -> io::Result<()> {
                let mut piece = Vec::with_capacity(PIECE_BYTES);
                $(for object in self.tables().$table.all() {
                    encoding::message::encode($tag, &**object, &mut piece);
                    if piece.len() >= PIECE_BYTES {
                        out.write_all(&piece)?;
                        piece.clear();
                    }
                })*
                out.write_all(&piece)
            }
        }

        /// Returns the changes that turn `old` into `new`.
        pub(crate) fn difference(old: &Tables, new: &Tables) -> Vec<Change> {
            let mut changes = Vec::new();
            $(compare(&old.$table, &new.$table, &mut changes);)*
            changes
        }
    };
}

// The field numbers of `StoreSnapshot`.
image!(
    nodes = 1,
    services = 2,
    networks = 3,
    tasks = 4,
    clusters = 5,
    secrets = 6,
    resources = 7,
    extensions = 8,
    configs = 9,
    volumes = 10
);

/// The objects of some kinds in an earlier snapshot. Keeping a whole snapshot costs more: the store would have to copy
/// the tree nodes of all other tables and of the indexes before it changes them.
#[derive(Debug)]
pub struct Baseline {
    kinds: &'static [Kind],
    tables: Box<Tables>,
}

impl Snapshot {
    /// Returns one change for each object of the baseline's kinds that differs. The parts that both share are not read.
    pub fn changes_since(&self, earlier: &Baseline) -> Vec<Change> {
        difference(&earlier.tables, &self.baseline(earlier.kinds).tables)
    }
}

fn table_of<T: Object>(objects: Vec<T::Wire>) -> Table<T> {
    let mut part = Part::with_capacity(objects.len());
    for object in objects {
        let mut object: T = object.into();
        object.share();
        part.push(Arc::new(object));
    }
    Table::of(vec![part])
}

/// Sets `known` to false if an object may have unknown fields.
fn decode_table<T: Object>(objects: &[&[u8]], known: &mut bool) -> Result<Table<T>, DecodeError> {
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    let size = objects.len().div_ceil(threads).max(OBJECTS_PER_THREAD);
    let parts: Result<Vec<_>, _> = thread::scope(|scope| {
        let mut chunks = objects.chunks(size);
        // This thread decodes the first chunk itself.
        let own = chunks.next().unwrap_or_default();
        let others: Vec<_> = chunks
            .map(|chunk| scope.spawn(|| decode_part(chunk)))
            .collect();
        let mut parts = vec![decode_part(own)];
        parts.extend(
            others
                .into_iter()
                .map(|other| other.join().unwrap_or_else(|panic| resume_unwind(panic))),
        );
        parts.into_iter().collect()
    });
    let (parts, all_known): (_, Vec<_>) = parts?.into_iter().unzip();
    *known &= !all_known.contains(&false);
    Ok(Table::of(parts))
}

/// Decodes some objects of a table. The boolean is false if an object may have unknown fields.
fn decode_part<T: Object>(objects: &[&[u8]]) -> Result<(Part<T>, bool), DecodeError> {
    let mut part = Part::with_capacity(objects.len());
    let mut known = true;
    for object in objects {
        let decoded = Arc::new(T::read(object)?);
        // An object without unknown fields encodes to the same length again.
        known &= decoded.encoded_len() == object.len();
        part.push(decoded);
    }
    Ok((part, known))
}

fn compare<T: Object>(old: &Table<T>, new: &Table<T>, changes: &mut Vec<Change>) {
    use imbl::ordmap::DiffItem;
    changes.extend(old.objects().diff(new.objects()).map(|item| match item {
        DiffItem::Add(_, object) => Change::Create(object.0.clone().wrap()),
        DiffItem::Update { old, new } => Change::Update {
            old: old.1.0.clone().wrap(),
            new: new.1.0.clone().wrap(),
        },
        DiffItem::Remove(_, object) => Change::Remove(object.0.clone().wrap()),
    }));
}
