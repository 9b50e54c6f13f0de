//! Formats objects as tables in the style of docker, or as canonical proto3 JSON.

mod ago;
mod fields;
mod format;
mod json;
mod layout;
pub(crate) mod rates;
mod table;
mod tasks;
mod terminal;
mod text;

pub(crate) use ago::{ago, left, moment};
pub(crate) use fields::Fields;
pub(crate) use format::{Format, Rows};
pub(crate) use json::{Described, to_value, write_line, write_pretty};
pub(crate) use layout::Layout;
pub(crate) use table::Table;
pub(crate) use tasks::{
    NodeNames, node_name, published_port, published_ports, sort_tasks, task_table,
};
pub(crate) use terminal::harmless;
pub(crate) use text::{enum_name, natural, one_line, short_id};
