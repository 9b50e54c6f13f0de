//! The web page of a cluster.
//!
//! It shows whether applications are up, their deploys and logs, and where their tasks run. It can roll back and restart
//! stacks, change services, and drain nodes. Everything that a browser loads is in `assets` and compiled into the program: plain HTML,
//! CSS and JavaScript without a build step.
//!
//! This crate is a client of the control API, and has no access to the store. A manager serves it through its control
//! socket, and `swarmctl web` through its own connection.
//!
//! - [`server`](serve) accepts connections, with limits for their number, size and time.
//! - `guard` refuses requests that another web site has caused.
//! - `logins` keeps logins and sessions. [`Web::login_url`] creates a login.
//! - `mirror` follows the cluster with one watch for all browsers. It runs only while a browser is connected.
//! - `state` is the copy of the cluster that all browsers share, and finds out what has changed in it.
//! - `view` contains the objects as the page needs them. Its functions are pure.
//! - `recent` shares expensive answers between browsers: the findings of the doctor, the volumes, `applications` and `usage`.
//! - `change` and `stack_change` preview and apply changes. `operations` runs those of stacks, which take minutes.
//!
//! # Security
//!
//! The static files are public. Everything else needs a session: a cookie that scripts cannot read, and a key that the
//! page keeps in the storage of its origin. Browsers send the cookies of a host to all its ports, so another program on
//! `127.0.0.1` may see the cookie. It does not see the key.

mod address;
mod applications;
mod assets;
mod change;
mod connection;
mod details;
mod doctor;
mod error;
mod guard;
mod last_hour;
mod lately;
mod logins;
mod logs;
mod mirror;
mod operations;
mod outage;
mod recent;
mod revisions;
mod routes;
mod server;
mod settings;
mod stack_change;
mod state;
mod status;
mod stream;
mod usage;
mod view;
mod volumes;

pub use routes::{Config, Web};
pub use server::serve;
