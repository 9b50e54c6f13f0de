//! The commands: one folder per kind of object, one file per subcommand.

pub(crate) mod audit;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod context;
mod dial_stdio;
pub(crate) mod docker;
pub(crate) mod doctor;
pub(crate) mod documents;
mod drain;
mod dumps;
pub(crate) mod env;
pub(crate) mod events;
mod git;
pub(crate) mod https;
pub(crate) mod image;
pub(crate) mod inside;
mod inspect;
pub(crate) mod list;
mod logs;
mod many;
mod members;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod notify;
mod payload;
mod project;
mod quorum;
pub(crate) mod restore;
pub(crate) mod secret;
pub(crate) mod service;
pub(crate) mod session;
mod show;
pub(crate) mod stack;
pub(crate) mod stats;
pub(crate) mod takeover;
pub(crate) mod task;
pub(crate) mod top;
pub(crate) mod user;
pub(crate) mod volume;
pub(crate) mod waits;
pub(crate) mod web;

use crate::{
    Error, Io,
    cli::{Cli, Command},
};
pub(crate) use session::Session;

/// Runs one command.
pub(crate) async fn run(cli: Cli, io: &mut Io) -> Result<(), Error> {
    let Cli {
        manager,
        format,
        command,
    } = cli;
    let mut session = Session::new(manager, format, io);
    match command {
        Command::Service(command) => Box::pin(command.run(&mut session)).await,
        Command::Deploy(command) => Box::pin(command.run(&mut session)).await,
        Command::Env(command) => Box::pin(command.run(&mut session)).await,
        Command::Run(command) => Box::pin(command.run(&mut session)).await,
        Command::Stack(command) => Box::pin(command.run(&mut session)).await,
        Command::Image(command) => Box::pin(command.run(&mut session)).await,
        Command::Node(command) => command.run(&mut session).await,
        Command::Network(command) => command.run(&mut session).await,
        Command::Completion(command) => command.run(&mut session),
        Command::Context(command) => command.run(&mut session),
        Command::DialStdio => dial_stdio::run(&session).await,
        Command::Man(command) => command.run(crate::cli::command()),
        Command::Doctor(command) => Box::pin(command.run(&mut session)).await,
        Command::Notify(command) => Box::pin(command.run(&mut session)).await,
        Command::Https(command) => Box::pin(command.run(&mut session)).await,
        Command::User(command) => Box::pin(command.run(&mut session)).await,
        Command::Login(command) => Box::pin(command.run(&mut session)).await,
        Command::Audit(command) => Box::pin(command.run(&mut session)).await,
        Command::Docker(command) => Box::pin(command.run(&mut session)).await,
        Command::Events(command) => Box::pin(command.run(&mut session)).await,
        Command::Volume(command) => command.run(&mut session).await,
        Command::Restore(command) => Box::pin(command.run(&mut session)).await,
        Command::Task(command) => command.run(&mut session).await,
        Command::Secret(command) => command.run(&mut session).await,
        Command::Config(command) => command.run(&mut session).await,
        Command::Cluster(command) => command.run(&mut session).await,
        Command::Takeover(command) => command.run(&mut session).await,
        Command::Top(command) => Box::pin(command.run(&mut session)).await,
        Command::Exec(command) => Box::pin(command.run(&mut session)).await,
        Command::Cp(command) => Box::pin(command.run(&mut session)).await,
        Command::PortForward(command) => Box::pin(command.run(&mut session)).await,
        Command::Stats(command) => Box::pin(command.run(&mut session)).await,
        Command::Web(command) => Box::pin(command.run(&mut session)).await,
    }?;
    Ok(session.io.out.flush()?)
}
