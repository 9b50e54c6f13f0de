//! A pointer to an object of any kind.

use std::sync::Arc;

use skep_proto::v1::{
    Annotations, Cluster, Config, Extension, Network, Node, Resource, Secret, Service, Volume,
};

use super::{Kind, Object};
use crate::Task;

type Reader = fn(&[u8]) -> Result<AnyObject, prost::DecodeError>;

macro_rules! any_object {
    ($($kind:ident),*) => {
        /// A shared pointer to an object of any table.
        #[derive(Clone, Debug, PartialEq)]
        #[allow(missing_docs)]
        pub enum AnyObject { $($kind(Arc<$kind>),)* }

        impl AnyObject {
            /// Returns the function that decodes this field of a `StoreAction`, if the field is an object.
            pub(crate) fn reader(tag: u32) -> Option<Reader> {
                match tag {
                    $($kind::ACTION_TAG => Some(|encoded| <$kind as Object>::read(encoded).map(Self::from)),)*
                    _ => None,
                }
            }

            /// The kind of the object.
            pub fn kind(&self) -> Kind {
                match self { $(Self::$kind(_) => Kind::$kind,)* }
            }

            /// The object's ID.
            pub fn id(&self) -> &str {
                match self { $(Self::$kind(object) => &object.id,)* }
            }

            /// The name that users see. Empty if the object has none.
            pub fn name(&self) -> &str {
                match self { $(Self::$kind(object) => Object::name(&**object),)* }
            }

            /// `annotations` of the object or of its spec.
            pub fn annotations(&self) -> &Annotations {
                match self { $(Self::$kind(object) => Object::annotations(&**object),)* }
            }

            /// `meta.version.index`, 0 when absent.
            pub fn version(&self) -> u64 {
                match self { $(Self::$kind(object) => object.version(),)* }
            }
        }

        $(impl From<$kind> for AnyObject {
            fn from(object: $kind) -> Self { Self::$kind(Arc::new(object)) }
        })*

        /// Runs `$body` with `$object` bound to the `Arc` inside of any variant.
        macro_rules! with_object {
            ($any:expr, $object:ident => $body:expr) => {
                match $any { $($crate::AnyObject::$kind($object) => $body,)* }
            };
        }
        pub(crate) use with_object;
    };
}

any_object!(
    Node, Service, Task, Network, Cluster, Secret, Config, Resource, Extension, Volume
);
