//! Reads the networks of a service from the command line: `NAME`, or `name=NAME,alias=ALIAS,driver-opt=KEY=VALUE`.

use skep_client::{Client, Error, lookup};
use skep_proto::v1::NetworkAttachmentConfig;

use super::{pairs, values};

const EXPECTED: &str = "expected NAME or name=NAME,alias=ALIAS,driver-opt=KEY=VALUE";

/// Reads a network. [`resolve`] replaces its name by its ID.
pub fn network(text: &str) -> Result<NetworkAttachmentConfig, String> {
    let mut network = NetworkAttachmentConfig::default();
    if text.contains(['=', ',']) {
        for (key, value) in pairs::assignments(text, EXPECTED)? {
            match key.as_str() {
                "name" => network.target = value,
                "alias" => network.aliases.push(value),
                "driver-opt" => {
                    let (key, value) = values::pair(&value)?;
                    network.driver_attachment_opts.insert(key, value);
                }
                _ => return Err(format!("unknown key {key:?}: {EXPECTED}")),
            }
        }
    } else {
        text.clone_into(&mut network.target);
    }
    match network.target.as_str() {
        "" => Err(format!("no name: {EXPECTED}")),
        _ => Ok(network),
    }
}

/// Replaces the names of networks by their IDs.
///
/// # Errors
/// [`Error::NotFound`] if there is no network with this name.
pub(crate) async fn resolve(
    client: &Client,
    networks: &mut [NetworkAttachmentConfig],
) -> Result<(), Error> {
    for network in networks {
        network.target = lookup::network(client, &network.target).await?.id;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_forms() {
        assert_eq!(network("front").unwrap().target, "front");
        let long = network("name=front,alias=db,alias=sql,driver-opt=mtu=1400").unwrap();
        assert_eq!((long.target.as_str(), long.aliases.len()), ("front", 2));
        assert_eq!(long.driver_attachment_opts["mtu"], "1400");
        for (text, problem) in [
            ("", "no name"),
            ("alias=db", "no name"),
            ("name=a,ip=10.0.0.1", "unknown key \"ip\""),
            ("name=a,alias", "expected"),
        ] {
            let error = network(text).unwrap_err();
            assert!(error.contains(problem), "{text}: {error}");
        }
    }
}
