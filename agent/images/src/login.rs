//! Credentials for a registry.

mod node;

use base64::{
    Engine as _,
    alphabet::{STANDARD, URL_SAFE},
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use serde::Deserialize;

pub(crate) use node::NodeLogins;

use crate::{Error, json};

/// Credentials for a registry.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub enum Credentials {
    /// No credentials.
    #[default]
    Anonymous,
    /// A user and a password or access token.
    Password {
        /// The name of the user.
        user: String,
        /// The password.
        password: String,
    },
    /// A refresh token, which `docker login` gets from some registries instead of a password.
    IdentityToken(String),
    /// An access token that is sent to the registry as it is.
    RegistryToken(String),
}

impl Credentials {
    /// Reads the value of `PullOptions.registry_auth` and of the header `X-Registry-Auth`: JSON in URL-safe or standard
    /// base64. As in Docker, a text that is empty or cannot be read means no credentials, so public images still work.
    pub fn from_registry_auth(encoded: &str) -> Result<Self, Error> {
        Ok(match encoded.trim() {
            "" => Self::Anonymous,
            encoded => Self::from_json(&decode(encoded).unwrap_or_default()),
        })
    }

    pub(crate) fn from_json(text: &[u8]) -> Self {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Auth {
            username: String,
            password: String,
            auth: String,
            identitytoken: String,
            registrytoken: String,
        }
        let Ok(mut auth) = json::from_slice::<Auth>(text) else {
            // The error could contain a secret.
            tracing::warn!("credentials for a registry cannot be read; continuing without them");
            return Self::Anonymous;
        };
        let pair = decode(&auth.auth).and_then(|pair| String::from_utf8(pair).ok());
        if let Some((user, password)) = pair.as_ref().and_then(|pair| pair.split_once(':'))
            && auth.username.is_empty()
        {
            (auth.username, auth.password) = (user.to_owned(), password.to_owned());
        }
        if !auth.registrytoken.is_empty() {
            Self::RegistryToken(auth.registrytoken)
        } else if !auth.identitytoken.is_empty() {
            Self::IdentityToken(auth.identitytoken)
        } else if !auth.username.is_empty() {
            Self::Password {
                user: auth.username,
                password: auth.password,
            }
        } else {
            Self::Anonymous
        }
    }
}

fn decode(text: &str) -> Option<Vec<u8>> {
    let config =
        GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
    let alphabets = [&URL_SAFE, &STANDARD];
    let mut decoded = alphabets
        .iter()
        .map(|alphabet| GeneralPurpose::new(alphabet, config).decode(text));
    decoded.find_map(Result::ok)
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Anonymous => "Anonymous",
            Self::Password { .. } => "Password",
            Self::IdentityToken(_) => "IdentityToken",
            Self::RegistryToken(_) => "RegistryToken",
        })
    }
}

#[cfg(test)]
mod tests {
    use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE};

    use super::*;

    #[test]
    fn all_forms_of_credentials_are_read() {
        let password = |user: &str, password: &str| Credentials::Password {
            user: user.into(),
            password: password.into(),
        };
        for (json, expected) in [
            (
                r#"{"username":"u","password":"p?>~"}"#,
                password("u", "p?>~"),
            ),
            (r#"{"auth":"dTpwOnE="}"#, password("u", "p:q")),
            (
                r#"{"username":"u","identitytoken":"t"}"#,
                Credentials::IdentityToken("t".into()),
            ),
            (
                r#"{"registrytoken":"t"}"#,
                Credentials::RegistryToken("t".into()),
            ),
            (r#"{"serveraddress":"x"}"#, Credentials::Anonymous),
        ] {
            for encoded in [BASE64_STANDARD.encode(json), BASE64_URL_SAFE.encode(json)] {
                assert!(
                    Credentials::from_registry_auth(&encoded).unwrap() == expected,
                    "{json}"
                );
                let short = encoded.trim_end_matches('=');
                assert!(
                    Credentials::from_registry_auth(short).unwrap() == expected,
                    "{json}"
                );
            }
        }
        assert!(Credentials::from_registry_auth("").unwrap() == Credentials::Anonymous);
        assert!(Credentials::from_registry_auth("%").unwrap() == Credentials::Anonymous);
        assert!(!format!("{:?}", password("u", "secret")).contains("secret"));
    }
}
