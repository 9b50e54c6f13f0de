//! Odd layers.

use std::{
    io::{Seek as _, Write as _},
    process::Command,
};

use tar::EntryType;

use crate::{
    archive::{Layer, gzip},
    case::Case,
};

// The offsets of fields in a header.
const MODE: usize = 100;
const OWNER: usize = 108;
const GROUP: usize = 116;
const SIZE: usize = 124;
const TIME: usize = 136;
const CHECKSUM: usize = 148;
const TYPE: usize = 156;
const MAGIC: usize = 257;

/// The capability to bind low ports.
const CAPABILITY: &[u8] = b"\x01\0\0\x02\0\x04\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

fn new() -> Layer {
    Layer::new()
}

fn raw(name: &str, layer: Vec<u8>) -> Case {
    Case::new(name, |image| image.layer(layer))
}

fn one(name: &str, layer: Layer) -> Case {
    raw(name, layer.finish())
}

fn two(name: &str, lower: Layer, upper: Layer) -> Case {
    Case::new(name, |image| {
        image.layer(lower.finish()).layer(upper.finish())
    })
}

/// Overwrites fields of the first header. `value` says what a byte adds to the checksum.
fn patch(layer: Layer, fields: &[(usize, &[u8])], value: fn(u8) -> i32) -> Vec<u8> {
    let mut layer = layer.finish();
    for (offset, bytes) in fields.iter().chain([&(CHECKSUM, &b"        "[..])]) {
        layer[*offset..][..bytes.len()].copy_from_slice(bytes);
    }
    let sum: i32 = layer[..512].iter().copied().map(value).sum();
    layer[CHECKSUM..][..7].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    layer
}

/// Returns a case with one empty file whose header has these fields.
fn header(name: &str, fields: &[(usize, &[u8])]) -> Case {
    raw(name, patch(new().file("f", ""), fields, i32::from))
}

/// Returns a case with one file of 5 bytes, whose archive is changed.
fn ending(name: &str, change: impl FnOnce(&mut Vec<u8>)) -> Case {
    let mut layer = new().file("f", "12345").finish();
    change(&mut layer);
    raw(name, layer)
}

fn packed(name: &str, pack: impl FnOnce(&[u8]) -> Vec<u8>) -> Case {
    Case::new(name, |mut image| {
        let layer = &mut image.layers[0];
        layer.1 = pack(&layer.0);
        image
    })
}

/// Filters bytes through a shell command.
fn filter(command: &str, input: &[u8]) -> Vec<u8> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(input).unwrap();
    file.rewind().unwrap();
    let output = Command::new("sh")
        .args(["-ec", command])
        .stdin(file)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

fn in_halves(pack: impl Fn(&[u8]) -> Vec<u8>) -> impl Fn(&[u8]) -> Vec<u8> {
    move |layer| [pack(&layer[..700]), pack(&layer[700..])].concat()
}

/// Returns a case with a sparse file. The keys of the records follow `GNU.sparse.`.
fn sparse(name: &str, records: &[(&str, &str)], content: &[u8]) -> Case {
    let keys: Vec<_> = records
        .iter()
        .map(|it| format!("GNU.sparse.{}", it.0))
        .collect();
    let values = records.iter().map(|it| it.1.as_bytes());
    let records: Vec<_> = keys.iter().map(String::as_str).zip(values).collect();
    one(
        name,
        new()
            .pax(&records)
            .file("stored", content)
            .file("next", "x"),
    )
}

pub(crate) fn cases() -> Vec<Case> {
    [headers(), paths(), deletions(), compressions()]
        .into_iter()
        .flatten()
        .collect()
}

#[rustfmt::skip]
fn headers() -> Vec<Case> {
    let mut map = b"2\n10\n2\n5000\n3\n".to_vec();
    map.resize(512, 0);
    map.extend(b"abcde");
    let long = "n".repeat(200);
    vec![
        header("empty owner, mode, size and time", &[(MODE, &[0; 48])]),
        header("numbers padded with spaces", &[(MODE, b"   640 \0"), (OWNER, b"        "), (GROUP, b"\0\0\0\0  17")]),
        header("binary owner", &[(OWNER, b"\x80\0\0\0\x01\0\0\0")]),
        header("owner -1", &[(OWNER, &[0xff; 8])]),
        header("owner that is no number", &[(OWNER, b"root\0\0\0\0")]).refused(),
        header("time before 1970", &[(TIME, &[0xff; 12])]),
        header("time after 2262", &[(TIME, b"\x80\0\0\0\0\0\0\x10\0\0\0\0")]),
        header("mode with the type of the file", &[(MODE, b"0106755\0"), (OWNER, b"0000007\0")]),
        header("negative size", &[(SIZE, &[0xff; 12])]).refused(),
        header("format of Unix version 7", &[(MAGIC, &[0; 8]), (TYPE, b"\0")]),
        header("directory of Unix version 7", &[(0, b"d/"), (TYPE, b"\0")]),
        header("regular file whose name ends with a slash", &[(0, b"d/")]),
        header("directory with a size", &[(TYPE, b"5"), (SIZE, b"00000001000\0")]),
        header("name that is not UTF-8", &[(0, b"\xe4\xff")]),
        header("contiguous file", &[(TYPE, b"7")]).refused(),
        header("unknown type", &[(TYPE, b"Z")]).refused(),
        header("sparse file of the old GNU format", &[(TYPE, b"S")]).refused(),
        raw("signed checksum", patch(new().file("é", ""), &[], |byte| i32::from(byte as i8))),
        raw("layer without bytes", Vec::new()),
        one("layer without entries", new()),
        ending("no end marker", |it| it.truncate(1024)),
        ending("half an end marker", |it| it.truncate(1536)),
        ending("no padding after the last file", |it| it.truncate(517)),
        ending("some padding after the last file", |it| it.truncate(600)),
        ending("end in the middle of a file", |it| it.truncate(514)).refused(),
        ending("text after the end marker", |it| it.extend(b"text")),
        ending("second archive after the end marker", |it| it.extend(new().file("g", "").finish())),
        ending("entry after one empty block", |it| drop(it.splice(1536.., new().file("g", "").finish()))).refused(),
        ending("wrong checksum", |it| it[0] ^= 1).refused(),
        one("pax name, owner and time", new().pax(&[("path", long.as_bytes()), ("uid", b"3000000"), ("mtime", b"5.25")]).file("f", "")),
        one("empty pax values", new().pax(&[("path", b""), ("uid", b""), ("mtime", b""), ("size", b"")]).file("f", "x")),
        one("global pax header", new().entry(EntryType::XGlobalHeader, "g", "", 0, b"8 uid=7\n").file("f", "")),
        one("GNU name and pax name", new().entry(EntryType::GNULongName, "x", "", 0, b"gnu\0").pax(&[("path", b"pax")]).file("f", "")),
        one("name of 300 bytes", new().pax(&[("path", &[b'n'; 300])]).file("f", "")).refused(),
        one("capability", new().pax(&[("SCHILY.xattr.security.capability", CAPABILITY)]).file("f", "")),
        one("empty capability", new().pax(&[("SCHILY.xattr.security.capability", b"")]).file("f", "")).refused().on_new_engines(),
        one("attribute of macOS", new().pax(&[("SCHILY.xattr.com.apple.provenance", b"x")]).file("f", "")).refused().on_new_engines(),
        sparse("pax sparse 1.0", &[("major", "1"), ("minor", "0"), ("name", "real"), ("realsize", "9000")], &map),
        sparse("pax sparse 0.1", &[("size", "9000"), ("numblocks", "2"), ("name", "real"), ("map", "10,2,5000,3")], b"abcde"),
        sparse("pax sparse 0.0", &[("size", "13"), ("numblocks", "2"), ("offset", "0"), ("numbytes", "2"), ("offset", "10"), ("numbytes", "3")], b"abcde"),
        sparse("sparse parts that overlap", &[("size", "90"), ("numblocks", "2"), ("map", "10,2,11,3")], b"abcde").refused(),
        sparse("sparse part after the end", &[("size", "12"), ("numblocks", "1"), ("map", "10,5")], b"abcde").refused(),
        sparse("sparse map with too little content", &[("size", "90"), ("numblocks", "1"), ("map", "10,6")], b"abcde").refused(),
    ]
}

#[rustfmt::skip]
fn paths() -> Vec<Case> {
    let directory = |path, mode| new().entry(EntryType::Directory, path, "", mode, b"");
    let deep = ["d"; 200].join("/");
    vec![
        one("absolute and untidy paths", new().file("/a//b/./f", "x").file("./g", "y")),
        one("path with ..", new().file("a/../f", "x").directory("b/c/..")),
        one("path above the root", new().file("../../f", "x")).refused().on_new_engines(),
        one("absolute path above the root", new().file("/../f", "x")).refused().on_new_engines(),
        one("root with mode 700", directory("./", 0o700).file("f", "")),
        one("root named / with mode 700", directory("/", 0o700).file("f", "")),
        one("root as a file", new().file(".", "")),
        one("200 directories deep", new().pax(&[("path", deep.as_bytes())]).file("f", "")),
        one("entries that replace each other", new().file("a", "1").file("a", "2").file("b/f", "").file("b", "").file("c", "").directory("c")).refused(),
        one("directory after its files", new().file("d/f", "").entry(EntryType::Directory, "d", "", 0o2750, b"")),
        one("file below a file", new().file("a", "").file("a/f", "")).refused(),
        two("file below a lower file", new().file("a", ""), new().file("a/f", "")),
        two("file below a lower directory without an entry", directory("d", 0o1777), new().file("d/f", "")),
        one("file below a link", new().directory("d").symlink("l", "/d").file("l/f", "")),
        one("file below a link with surplus ..", new().directory("d").symlink("l", "../../d").file("l/f", "")).refused().on_new_engines(),
        one("file below a dangling link", new().symlink("l", "nothing").file("l/f", "")).on_new_engines(),
        one("file below a circle of links", new().symlink("a", "b").symlink("b", "a").file("a/f", "")).refused(),
        two("file below a lower link", new().directory("d").symlink("l", "d"), new().file("l/f", "")),
        two("file below a lower dangling link", new().symlink("l", "nothing"), new().file("l/f", "")),
        two("file below a lower link with surplus ..", new().directory("d").symlink("l", "../../d"), new().file("l/f", "")),
        two("file below a link to a lower directory", new().directory("d"), new().symlink("l", "d").file("l/f", "")).on_new_engines(),
        two("directory over a lower link", new().file("d/f", "").symlink("l", "d"), new().directory("l")),
        one("link without a target", new().symlink("l", "")).refused(),
        one("hard links", new().file("a", "x").hard_link("b", "a").hard_link("c", "/b").hard_link("d", "x/../a")),
        one("hard link above the root", new().file("a", "x").hard_link("b", "../a")).refused().on_new_engines(),
        one("hard link with another mode", new().file("a", "x").entry(EntryType::Link, "b", "a", 0o4711, b"")),
        one("hard link without the capability of its file", new().pax(&[("SCHILY.xattr.security.capability", CAPABILITY)]).file("a", "").hard_link("b", "a")),
        one("hard link to a pipe", new().entry(EntryType::Fifo, "a", "", 0o644, b"").hard_link("b", "a")),
        one("pipe with the set-user-ID bit", new().entry(EntryType::Fifo, "a", "", 0o4755, b"")),
        one("file below a directory with the set-group-ID bit", new().entry(EntryType::Directory, "d", "", 0o2775, b"").file("d/e/f", "")).on_new_engines(),
        one("hard link to a link", new().symlink("a", "case").hard_link("b", "a")),
        one("hard link to nothing", new().hard_link("b", "a")).refused(),
        one("hard link to a directory", new().directory("a").hard_link("b", "a")).refused(),
        two("hard link to a lower file", new().file("a", "x"), new().hard_link("b", "a")).refused(),
        one("pipe", new().entry(EntryType::Fifo, "p", "", 0o662, b"")),
        one("devices in /dev", new().device(EntryType::Block, "dev/loop0", (7, 0)).device(EntryType::Char, "dev/null", (1, 3)).hard_link("dev/twin", "dev/null")),
        two("device outside /dev", new().file("null", "x"), new().device(EntryType::Char, "null", (1, 3))),
    ]
}

#[rustfmt::skip]
fn deletions() -> Vec<Case> {
    let lower = || new().directory("d").file("d/old", "").file("f", "");
    vec![
        two("whiteouts", lower(), new().file(".wh.d", "").file(".wh.f", "content")),
        two("whiteout as a device", lower(), new().device(EntryType::Char, "f", (0, 0))),
        two("whiteout as a directory", lower(), new().directory(".wh.f")),
        two("whiteout as a hard link", lower(), new().file("e", "").hard_link(".wh.f", "e")),
        two("whiteout of nothing", lower(), new().directory("new").file("new/.wh.nothing", "")),
        two("whiteout before a file of its name", lower(), new().file(".wh.f", "").file("f", "new")),
        two("whiteout after a file of its name", lower(), new().file("f", "new").file(".wh.f", "")).refused(),
        two("whiteout before a directory of its name", lower(), new().file(".wh.d", "").directory("d")),
        two("whiteout without a name", lower(), new().file("d/.wh.", "")).refused(),
        two("file below a whiteout", lower(), new().file(".wh.d/f", "")),
        two("opaque directory", lower(), new().directory("d").file("d/a", "").file("d/.wh..wh..opq", "")),
        two("opaque root", lower(), new().file(".wh..wh..opq", "")),
        two("opaque attribute", lower(), new().pax(&[("SCHILY.xattr.trusted.overlay.opaque", b"y")]).directory("d")),
        two("file over a directory over a file", lower(), new().file("d", "").directory("f")),
        one("files of aufs", new().file(".wh..wh.aufs", "").directory(".wh..wh.plnk")),
        Case::new("same layer twice", |it| it.layer(lower().finish()).layer(new().file(".wh.f", "").finish()).layer(lower().finish())),
    ]
}

#[rustfmt::skip]
fn compressions() -> Vec<Case> {
    let skippable = [0x5a, 0x2a, 0x4d, 0x18, 1, 0, 0, 0, 7];
    vec![
        packed("no compression", <[u8]>::to_vec),
        packed("gzip in two members", in_halves(gzip)),
        packed("gzip without its end", |it| filter("gzip | head -c -4", it)).on_new_engines(),
        packed("gzip with zeros after its end", |it| [gzip(it), vec![0; 100]].concat()).on_new_engines(),
        packed("gzip of other content", |_| gzip(&new().file("other", "").finish())).refused(),
        packed("bzip2", |it| filter("busybox bzip2", it)),
        packed("xz", |it| filter("xz", it)),
        packed("xz in two streams with a filter", in_halves(|it| filter("xz --x86 --lzma2 --check=sha256", it))),
        packed("zstd in two frames", in_halves(|it| filter("zstd", it))).on_new_engines(),
        packed("zstd after a skippable frame", |it| [&skippable[..], &filter("zstd", it)].concat()).on_new_engines(),
        packed("zstd with a window of 512 MiB", |it| filter("cat | zstd --long=29", it)).on_new_engines(),
        packed("zstd with a window of 2 GiB", |it| filter("cat | zstd --long=31", it)).refused(),
    ]
}
