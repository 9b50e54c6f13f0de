//! Untrusted image layers and archives.

use std::{fs, path::Path};

use skep_images::{Limits, testing};
use tar::{Builder, EntryType, Header};

const BLOCK: usize = 512;

/// An entry of an archive: its type, name, link and content.
type Sample<'a> = (EntryType, &'a str, &'a str, &'a str);

fn tar(entries: &[Sample<'_>]) -> Vec<u8> {
    let mut archive = Builder::new(Vec::new());
    for (kind, name, link, content) in entries {
        let mut header = Header::new_ustar();
        header.set_path(name).unwrap();
        if !link.is_empty() {
            header.set_link_name(link).unwrap();
        }
        header.set_entry_type(*kind);
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header.set_size(content.len() as u64);
        header.set_cksum();
        archive.append(&header, content.as_bytes()).unwrap();
    }
    archive.into_inner().unwrap()
}

/// Unpacks the input as a layer on top of another layer, and merges both. No file outside the new layer may change.
pub(crate) fn layer(input: &[u8]) {
    unpack(input);
    unpack(&with_checksums(input));
}

/// Corrects the checksums of all headers. Otherwise almost every input would fail at this check.
fn with_checksums(input: &[u8]) -> Vec<u8> {
    let mut input = input.to_vec();
    for block in input.as_chunks_mut::<BLOCK>().0 {
        if block[257..].starts_with(b"ustar") {
            block[148..156].fill(b' ');
            let sum: u32 = block.iter().map(|byte| u32::from(*byte)).sum();
            block[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
        }
    }
    input
}

fn unpack(input: &[u8]) {
    let place = tempfile::tempdir().unwrap();
    let create = |name: &str| {
        let path = place.path().join(name);
        fs::create_dir(&path).unwrap();
        path
    };
    let (lower, layer, merged) = (create("lower"), create("layer"), create("merged"));
    fs::create_dir(lower.join("a")).unwrap();
    fs::write(lower.join("a/b"), "below").unwrap();
    std::os::unix::fs::symlink("../..", lower.join("a/out")).unwrap();
    std::os::unix::fs::symlink("/a", lower.join("link")).unwrap();
    let limits = Limits {
        unpacked_bytes: 1 << 20,
        files: 1000,
        ..Limits::default()
    };
    if testing::unpack_layer(input, &layer, &[&lower], &limits).is_ok() {
        testing::merge_layers(&[&lower, &layer], &merged).unwrap();
    }
    assert_eq!(fs::read_to_string(lower.join("a/b")).unwrap(), "below");
    let count = |path: &Path| fs::read_dir(path).unwrap().count();
    assert_eq!(
        (count(place.path()), count(&lower), count(&lower.join("a"))),
        (3, 2, 2)
    );
}

pub(crate) fn layers() -> Vec<Vec<u8>> {
    let entries: &[&[Sample<'_>]] = &[
        &[
            (EntryType::Directory, "a", "", ""),
            (EntryType::Regular, "a/new", "", "content"),
            (EntryType::Link, "a/copy", "a/b", ""),
            (EntryType::Symlink, "a/up", "../link", ""),
            (EntryType::Fifo, "pipe", "", ""),
        ],
        &[
            (EntryType::Regular, "link/file", "", "x"),
            (EntryType::Regular, "a/.wh.b", "", ""),
            (EntryType::Regular, "a/.wh..wh..opq", "", ""),
            (EntryType::Regular, "a/out/file", "", "x"),
            (EntryType::GNULongName, "x", "", "a/long"),
            (EntryType::Regular, "x", "", "x"),
            (
                EntryType::XHeader,
                "x",
                "",
                "15 path=a/name\n23 SCHILY.xattr.user.a=\n\n",
            ),
            (EntryType::Regular, "x", "", "x"),
        ],
    ];
    entries.iter().map(|entries| tar(entries)).collect()
}

/// Reads the input as an archive with images.
pub(crate) fn archive(input: &[u8]) {
    for input in [input, &with_checksums(input)] {
        let mut file = tempfile::tempfile().unwrap();
        std::io::Write::write_all(&mut file, input).unwrap();
        std::io::Seek::rewind(&mut file).unwrap();
        testing::read_archive(file);
    }
}

pub(crate) fn archives() -> Vec<Vec<u8>> {
    let digest = |bytes: &str| skep_images::testing::digest(bytes.as_bytes());
    let config = r#"{"os":"linux","config":{"Cmd":["a"]},"rootfs":{"diff_ids":[]}}"#;
    let manifest = format!(
        r#"{{"config":{{"digest":"{}","size":9}},"layers":[]}}"#,
        digest(config)
    );
    let index = format!(
        r#"{{"manifests":[{{"digest":"{}","size":9,"annotations":{{"io.containerd.image.name":"a/b:1"}}}}]}}"#,
        digest(&manifest)
    );
    let blob = |bytes: &str| format!("blobs/{}", digest(bytes).replace(':', "/"));
    let file = EntryType::Regular;
    let layout = tar(&[
        (file, "index.json", "", &index),
        (file, &blob(&manifest), "", &manifest),
        (file, &blob(config), "", config),
    ]);
    let saved = tar(&[
        (file, "a.json", "", config),
        (
            file,
            "manifest.json",
            "",
            r#"[{"Config":"a.json","RepoTags":["a:1"],"Layers":["b/layer.tar"]}]"#,
        ),
        (EntryType::Symlink, "b/layer.tar", "../c/layer.tar", ""),
        (file, "c/layer.tar", "", ""),
    ]);
    vec![layout, saved]
}
