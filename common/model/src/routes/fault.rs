//! The reasons why the proxy does not serve a route.

use super::options::Rejection;
use crate::labels::DOMAIN_PORT;

/// The types of Traefik's objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Matches requests.
    Router,
    /// Sends them to tasks.
    Service,
    /// Checks or changes them.
    Middleware,
}

impl Kind {
    /// Returns its name in a message.
    pub fn word(self) -> &'static str {
        match self {
            Self::Router => "router",
            Self::Service => "service",
            Self::Middleware => "middleware",
        }
    }
}

/// A mistake in the labels of a route.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// Its service has `traefik.enable=false`.
    #[error("the label traefik.enable turns it off")]
    Disabled,
    /// Its labels are those of a container that another Traefik reaches.
    #[error("its labels are for another Traefik")]
    Unread,
    /// Its service lacks `traefik.enable`.
    #[error("the label traefik.enable=true is missing")]
    NotEnabled,
    /// The proxy cannot connect to its backend.
    #[error("its service is in no network of the proxy")]
    NotAttached,
    /// The proxy has none of its entry points.
    #[error("the proxy has no entry point {0:?}")]
    EntryPoint(String),
    /// It listens only on port 80.
    #[error("it does not have the entry point websecure")]
    PlainHttp,
    /// Its rule cannot be parsed.
    #[error("its rule is missing or not valid")]
    Rule,
    /// Traefik would reject this label.
    #[error("the label {0:?} {1}")]
    Label(String, Rejection),
    /// No label defines an object that it names.
    #[error("no label defines the {} {:?}", .0.word(), .1)]
    Missing(Kind, String),
    /// No label defines a middleware, but its stack has one with nearly that name.
    #[error("no label defines the middleware {name:?}")]
    Mistyped {
        /// The name in the router.
        name: String,
        /// The name of the other middleware.
        meant: String,
    },
    /// An object that it names has several meanings.
    #[error("the {} {} has several definitions", .0.word(), .1)]
    Ambiguous(Kind, String),
    /// A deployer has given it this middleware of another stack.
    #[error("the middleware {0} belongs to another stack")]
    Forbidden(String),
    /// This middleware asks for a password that nobody has.
    #[error("the middleware {0} has no users")]
    NoUsers(String),
    /// Its middlewares never end.
    #[error("a chain of its middlewares contains itself, or is too long")]
    LongChain,
    /// It does not say which backend it means.
    #[error("its labels define several services")]
    SeveralServices,
    /// Its backend has no port.
    #[error("its port is unknown")]
    NoPort,
    /// A route of this service gets all its requests.
    #[error("a route of {0} gets its requests")]
    Shadowed(String),
    /// The password or the allow-list of its backend cannot be read.
    #[error("{0}")]
    Settings(String),
}

impl Fault {
    /// Returns the change that makes the route work.
    pub fn remedy(&self) -> String {
        let text = match self {
            Self::Unread => {
                "put its labels under `deploy.labels` with traefik.enable=true, or remove them"
            }
            Self::Disabled | Self::NotEnabled => "set traefik.enable=true, or remove the router",
            Self::NotAttached => {
                "attach the service to the network skep-https, and remove the label traefik.docker.network or traefik.swarm.network"
            }
            Self::EntryPoint(_) | Self::PlainHttp => {
                "set its `entrypoints` to websecure, or remove the router"
            }
            Self::Rule => "give it a rule such as Host(`shop.example.com`) && PathPrefix(`/admin`)",
            Self::Label(_, Rejection::TooNew(_)) => {
                "remove that label, or update the proxy with `swarmctl https enable --image`"
            }
            Self::Label(..) | Self::Settings(_) => "correct that label",
            Self::Missing(..) | Self::Forbidden(_) => {
                "define it in a service of this stack that has traefik.enable=true"
            }
            Self::Mistyped { meant, .. } => {
                return format!("correct the name; the stack has the middleware {meant}");
            }
            Self::Ambiguous(..) => {
                "define it once, in this stack, and give each middleware one type"
            }
            Self::NoUsers(_) => "set its `basicauth.users`, and write each $ of a hash as $$",
            Self::LongChain => "shorten the chain",
            Self::SeveralServices => "name one in the router's label `service`",
            Self::NoPort => {
                return format!(
                    "add the label {DOMAIN_PORT}, or `loadbalancer.server.port` for a Traefik service"
                );
            }
            Self::Shadowed(_) => "give the two routes different domains or paths",
        };
        text.to_owned()
    }

    /// Whether a file for another Traefik would have this fault too.
    pub fn may_be_for_another_proxy(&self) -> bool {
        matches!(
            self,
            Self::Disabled
                | Self::Unread
                | Self::NotEnabled
                | Self::NotAttached
                | Self::EntryPoint(_)
                | Self::PlainHttp
        )
    }
}
