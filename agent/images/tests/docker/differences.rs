//! The deliberate differences between the engine and the store. The table in `docs/images.md` is made from them.

struct Difference {
    input: &'static str,
    docker: &'static str,
    skep: &'static str,
    /// The cases that show the difference, each with the way in which the store differs.
    cases: &'static [(&'static str, &'static str)],
}

const DIFFERENCES: &[Difference] = &[
    Difference {
        input: "a device node in a layer",
        docker: "creates it",
        skep: "leaves it out, because it would give access to a device of the host",
        cases: &[("device outside /dev", "files null")],
    },
    Difference {
        input: "extended attributes other than `user.*`, capabilities and ACLs",
        docker: "sets them, even those that control overlayfs, or refuses the layer",
        skep: "ignores them",
        cases: &[
            ("opaque attribute", "files d/old"),
            ("attribute of macOS", "accepted"),
        ],
    },
    Difference {
        input: "a file whose directory has an entry only in a lower layer",
        docker: "resets the directory to root and mode 755",
        skep: "keeps its owner and mode, so that `/tmp` stays writable",
        cases: &[("file below a lower directory without an entry", "files d")],
    },
    Difference {
        input: "a whiteout and a new file or directory of the same name in one layer",
        docker: "depends on their order",
        skep: "deletes the old one and keeps the new one",
        cases: &[
            ("whiteout after a file of its name", "accepted"),
            ("whiteout before a directory of its name", "files d/old"),
        ],
    },
    Difference {
        input: "a path that occurs twice in a layer",
        docker: "refuses the layer",
        skep: "uses the last entry",
        cases: &[("entries that replace each other", "accepted")],
    },
    Difference {
        input: "a hard link to a file of a lower layer",
        docker: "refuses the layer",
        skep: "links to a copy",
        cases: &[("hard link to a lower file", "accepted")],
    },
    Difference {
        input: "a file below a link of the same layer that has too many `..`",
        docker: "can refuse the layer",
        skep: "stops at the root of the image, as a container does",
        cases: &[("file below a link with surplus ..", "accepted")],
    },
    Difference {
        input: "a file in more than 128 nested directories",
        docker: "unpacks it",
        skep: "refuses the layer",
        cases: &[("200 directories deep", "refused")],
    },
    Difference {
        input: "a layer that is compressed with bzip2",
        docker: "unpacks it",
        skep: "refuses it",
        cases: &[("bzip2", "refused")],
    },
    Difference {
        input: "a layer with a wrong size in its manifest, or with none",
        docker: "downloads it, whatever its size",
        skep: "refuses it",
        cases: &[
            ("layer with a wrong size", "refused"),
            ("layer without a size", "refused"),
        ],
    },
    Difference {
        input: "a valid layer or configuration with an unknown media type",
        docker: "refuses the image",
        skep: "goes by the content",
        cases: &[
            ("layer with an unknown media type", "accepted"),
            ("configuration with an unknown media type", "accepted"),
        ],
    },
    Difference {
        input: "a tar entry of type 7, a contiguous file",
        docker: "refuses the layer",
        skep: "unpacks a regular file",
        cases: &[("contiguous file", "accepted")],
    },
    Difference {
        input: "a registry that asks for a login at an image, but not at `/v2/`",
        docker: "fails",
        skep: "logs in",
        cases: &[("challenge only at the image", "accepted")],
    },
    Difference {
        input: "a registry with TLS whose server for logins has none",
        docker: "sends the password unencrypted",
        skep: "refuses, unless the registry is insecure",
        cases: &[("token from a server without TLS", "refused")],
    },
    Difference {
        input: "`--insecure-registry HOST` without a port",
        docker: "applies to images without a port",
        skep: "applies to all ports",
        cases: &[(
            "insecure registry that is named without its port",
            "accepted",
        )],
    },
];

fn all() -> impl Iterator<Item = &'static (&'static str, &'static str)> {
    DIFFERENCES.iter().flat_map(|difference| difference.cases)
}

pub(crate) fn cases() -> impl Iterator<Item = &'static str> {
    all().map(|(case, _)| *case)
}

/// Returns the way in which the store must differ in a case.
pub(crate) fn expected(case: &str) -> Option<&'static str> {
    all().find(|(name, _)| *name == case).map(|(_, way)| *way)
}

#[test]
fn the_manual_lists_exactly_these_differences() {
    let rows = DIFFERENCES
        .iter()
        .map(|it| format!("| {} | {} | {} |\n", it.input, it.docker, it.skep));
    let table = format!(
        "| input | Docker | Skep |\n|---|---|---|\n{}",
        rows.collect::<String>()
    );
    let manual = include_str!("../../../../docs/images.md");
    assert!(
        manual.contains(&format!("\n\n{table}\n")),
        "docs/images.md must have this table:\n\n{table}"
    );
}
