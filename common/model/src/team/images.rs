//! Image IDs in the specs of teams. A node resolves an ID among all its images, and knows no owners.

use skep_proto::skep::ClusterImage;

use crate::cluster_image;

/// The number of digits of an ID that lists show. A shorter word, such as `db`, is usually a name.
const SHORT_ID: usize = 12;

/// Returns the digits that a node may take for the start of an ID: of `sha256:ID`, `ID` or `NAME@sha256:ID`.
pub fn digits(reference: &str) -> Option<&str> {
    let last = reference.rsplit('@').next()?;
    let digits = last.strip_prefix("sha256:").unwrap_or(last);
    let is_hex = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_hex && cluster_image::parse(reference).is_none()).then_some(digits)
}

/// Whether a reference is evidently an ID, and not a name in a registry.
pub fn is_id(reference: &str) -> bool {
    !reference.contains('@')
        && digits(reference).is_some_and(|digits| digits != reference || digits.len() >= SHORT_ID)
}

/// Whether a node may resolve a reference to this image by its ID, or by that of one architecture.
pub fn resolves_to(reference: &str, image: &ClusterImage) -> bool {
    digits(reference).is_some_and(|digits| {
        let start = format!("sha256:{}", digits.to_ascii_lowercase());
        cluster_image::parts(image)
            .iter()
            .chain([image])
            .any(|part| cluster_image::id(part).starts_with(&start))
    })
}

/// Whether a caller may use a reference, if it may use the images for which `is_own` holds.
///
/// An unknown ID is refused too. Nodes keep removed images, and some engines give an image another ID.
pub fn is_allowed(
    reference: &str,
    images: &[ClusterImage],
    is_own: impl Fn(&ClusterImage) -> bool,
) -> bool {
    let found = Vec::from_iter(images.iter().filter(|image| resolves_to(reference, image)));
    let is_certain =
        !found.is_empty() && digits(reference).is_some_and(|digits| digits.len() >= SHORT_ID);
    (is_certain || !is_id(reference)) && found.into_iter().all(is_own)
}

#[cfg(test)]
mod tests {
    use skep_proto::skep::Blob;

    use super::*;

    #[test]
    fn no_spelling_of_an_id_reaches_a_foreign_image() {
        let id = |digit: &str| format!("sha256:{}", digit.repeat(64));
        let blob = |digit| Blob {
            digest: id(digit),
            size: 1,
        };
        let image = |digit| ClusterImage {
            blobs: vec![blob(digit)],
            architecture: "amd64".to_owned(),
            ..Default::default()
        };
        let images = [
            image("a"),
            cluster_image::join(&blob("b"), &[image("c"), image("d")]),
        ];
        let allows = |reference: &str| is_allowed(reference, &images, |image| *image == images[0]);
        for reference in [
            &id("a"),
            &format!("nginx@{}", id("e")),
            "db",
            "cccc:1",
            "nginx",
        ] {
            assert!(allows(reference), "{reference}");
        }
        for reference in [
            &id("b"),
            &id("d"),
            &id("e"),
            &format!("nginx:1@{}", id("c")),
            "cccc",
            "sha256:CCCC",
            "sha256:a",
            "eeeeeeeeeeee",
        ] {
            assert!(!allows(reference), "{reference}");
        }
    }
}
