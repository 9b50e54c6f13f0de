//! Implements `Debug` for messages with secrets. It shows only the fields that identify a message.

use std::fmt;

use crate::{
    adoption::{AdoptionResult, ComposeContainer},
    variables::Variable,
};

macro_rules! show_only {
    ($($message:ident { $($field:ident)* })*) => {$(
        impl fmt::Debug for $message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message))
                    $(.field(stringify!($field), &self.$field))*
                    .finish_non_exhaustive()
            }
        }
    )*};
}

show_only! {
    AdoptionResult { project differing extra is_written }
    ComposeContainer { name is_running image mounts }
    Variable { file name }
}
