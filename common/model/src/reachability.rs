//! The checks of the domains and the published ports of services.

use std::time::Duration;

use skep_proto_internal::reachability::ListenedPorts;

use crate::resource::Kind;

/// The user agent of each request of a check. It opens no route.
pub const USER_AGENT: &str = "skep-check";

/// The status with which the proxy tells a check that no route matches. Many applications send the same 404 as Traefik.
pub const NO_ROUTE: u16 = 418;

/// A name that no site can have. Only the cluster's proxy answers it with [`NO_ROUTE`].
pub const UNUSED_HOST: &str = "skep-check.invalid";

/// The header in the answer for [`UNUSED_HOST`]. It has the [digest](crate::routes::labels::digest) of the labels that the
/// proxy has loaded.
pub const LOADED_LABELS: &str = "skep-labels";

/// The time in which an address must answer.
pub const TIMEOUT: Duration = Duration::from_secs(10);

impl Kind for ListenedPorts {
    const NAME: &'static str = "skep.listened";
    const VERSION: u32 = 1;
}
