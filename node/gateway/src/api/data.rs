use super::{Driver, Map, Version};
use crate::json::{Base64, object};

object! {
    /// A secret: `GET /secrets/{id}`.
    Secret {
        always "ID" id: String,
        always "Version" version: Version,
        always "CreatedAt" created_at: String,
        always "UpdatedAt" updated_at: String,
        always "Spec" spec: SecretSpec,
    }

    /// The body of `POST /secrets/create`. Responses never contain the secret's data.
    SecretSpec {
        omit "Name" name: String,
        always "Labels" labels: Map,
        omit "Data" data: Base64,
        omit "Driver" driver: Option<Driver>,
        omit "Templating" templating: Option<Driver>,
    }

    /// A config: `GET /configs/{id}`.
    Config {
        always "ID" id: String,
        always "Version" version: Version,
        always "CreatedAt" created_at: String,
        always "UpdatedAt" updated_at: String,
        always "Spec" spec: ConfigSpec,
    }

    /// The body of `POST /configs/create`.
    ConfigSpec {
        omit "Name" name: String,
        always "Labels" labels: Map,
        omit "Data" data: Base64,
        omit "Templating" templating: Option<Driver>,
    }
}
