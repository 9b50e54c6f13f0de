//! Compares unpacked and merged layers with trees in memory.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
};

use proptest::prelude::*;
use skep_images::{Limits, testing};
use tar::EntryType;

use crate::{
    archive::Layer,
    support::{check, is_root},
};

/// The type and content of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Node {
    Directory(u32),
    File(u32, u8),
    Link(u8),
}

/// All paths of an image, including their parent directories.
type Tree = BTreeMap<String, Node>;

fn tree() -> impl Strategy<Value = Tree> {
    let name = prop::sample::select(vec!["a", "b", "c"]);
    let path = prop::collection::vec(name, 1..4).prop_map(|names| names.join("/"));
    let mode = prop::sample::select(vec![0o700, 0o755, 0o2750]);
    let node = prop_oneof![
        2 => mode.prop_map(Node::Directory),
        3 => (prop::sample::select(vec![0o600, 0o644, 0o4755]), 0..3u8).prop_map(|(mode, content)| Node::File(mode, content)),
        1 => (0..3u8).prop_map(Node::Link),
    ];
    prop::collection::vec((path, node), 0..12).prop_map(|nodes| {
        let mut tree = Tree::new();
        for (path, node) in nodes {
            let parents: Vec<_> = path
                .match_indices('/')
                .map(|(end, _)| &path[..end])
                .collect();
            if parents
                .iter()
                .all(|parent| matches!(tree.get(*parent), None | Some(Node::Directory(_))))
            {
                for parent in parents {
                    tree.entry(parent.to_owned())
                        .or_insert(Node::Directory(0o755));
                }
                remove(&mut tree, &path);
                tree.insert(path, node);
            }
        }
        tree
    })
}

fn remove(tree: &mut Tree, path: &str) {
    let below = format!("{path}/");
    tree.retain(|other, _| other != path && !other.starts_with(&below));
}

/// The options for encoding a change in a layer. All combinations must have the same result.
#[derive(Clone, Copy, Debug)]
struct Style {
    /// Directories that are in both trees are emptied and filled again.
    opaque: bool,
    /// Deletions come after the new files.
    deletions_last: bool,
    /// Unchanged directories are not in the archive.
    without_parents: bool,
    /// Files with the same content are hard links.
    hard_links: bool,
}

fn style() -> impl Strategy<Value = Style> {
    any::<[bool; 4]>().prop_map(
        |[opaque, deletions_last, without_parents, hard_links]| Style {
            opaque,
            deletions_last,
            without_parents,
            hard_links,
        },
    )
}

fn is_directory(tree: &Tree, path: &str) -> bool {
    path.is_empty() || matches!(tree.get(path), Some(Node::Directory(_)))
}

/// Returns the layer that changes `old` to `new`.
fn layer(old: &Tree, new: &Tree, style: Style) -> Vec<u8> {
    let stays = |path: &str| is_directory(old, path) && is_directory(new, path);
    let is_opaque = |path: &str| style.opaque && !path.is_empty() && stays(path);
    let in_opaque = |path: &str| {
        path.match_indices('/')
            .any(|(end, _)| is_opaque(&path[..end]))
    };
    let deletions = |mut layer: Layer| {
        for path in old.keys() {
            let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
            if !new.contains_key(path) && stays(directory) && !in_opaque(path) {
                layer = layer.file(
                    format!("{directory}/.wh.{name}").trim_start_matches('/'),
                    "",
                );
            }
        }
        for path in new
            .keys()
            .filter(|path| is_opaque(path) && !in_opaque(path))
        {
            layer = layer.file(&format!("{path}/.wh..wh..opq"), "");
        }
        layer
    };
    let mut layer = Layer::new();
    if !style.deletions_last {
        layer = deletions(layer);
    }
    for (path, node) in new {
        let is_same = old.get(path) == Some(node) && !in_opaque(path);
        match node {
            Node::Directory(_) if is_same && style.without_parents => {}
            Node::Directory(mode) => {
                layer = layer.entry(EntryType::Directory, path, "", *mode, b"")
            }
            _ if is_same => {}
            Node::Link(target) => layer = layer.symlink(path, &target.to_string()),
            Node::File(mode, content) => {
                let twin = new.iter().take_while(|(other, _)| *other != path);
                let twin = twin
                    .filter(|_| style.hard_links)
                    .find(|(_, other)| *other == node);
                layer = match twin {
                    Some((twin, _)) => layer.entry(EntryType::Link, path, twin, *mode, b""),
                    None => layer.entry(EntryType::Regular, path, "", *mode, &[*content]),
                };
            }
        }
    }
    if style.deletions_last {
        layer = deletions(layer);
    }
    layer.finish()
}

/// Reads a directory as a tree.
fn read(root: &Path, directory: &Path, tree: &mut Tree) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let found = path.symlink_metadata().unwrap();
        let mode = found.permissions().mode() & 0o7777;
        let node = if found.is_dir() {
            read(root, &path, tree);
            Node::Directory(mode)
        } else if found.is_symlink() {
            Node::Link(
                fs::read_link(&path)
                    .unwrap()
                    .to_str()
                    .unwrap()
                    .parse()
                    .unwrap(),
            )
        } else {
            assert!(found.is_file(), "{path:?} {:x}", found.rdev());
            Node::File(mode, fs::read(&path).unwrap()[0])
        };
        tree.insert(
            path.strip_prefix(root)
                .unwrap()
                .to_str()
                .unwrap()
                .to_owned(),
            node,
        );
    }
}

fn content(root: &Path) -> Tree {
    let mut tree = Tree::new();
    read(root, root, &mut tree);
    tree
}

fn is_same_after(steps: &[(Tree, Style)], overlay: bool) {
    let place = tempfile::tempdir().unwrap();
    let create = |name: String| {
        let path = place.path().join(name);
        fs::create_dir(&path).unwrap();
        path
    };
    let mut layers = Vec::new();
    let mut old = Tree::new();
    for (position, (new, style)) in steps.iter().enumerate() {
        let archive = layer(&old, new, *style);
        let directory = create(format!("layer-{position}"));
        let below: Vec<_> = layers
            .iter()
            .rev()
            .map(std::path::PathBuf::as_path)
            .collect();
        testing::unpack_layer(&archive, &directory, &below, &Limits::default()).unwrap();
        layers.push(directory);
        old.clone_from(new);
    }
    let layers: Vec<_> = layers.iter().map(std::path::PathBuf::as_path).collect();
    let copied = create("copied".to_owned());
    testing::merge_layers(&layers, &copied).unwrap();
    assert_eq!(content(&copied), old, "copied");
    if overlay {
        let [root, upper, work] = ["root", "upper", "work"].map(|name| create(name.to_owned()));
        testing::mount_layers(&layers, &upper, &work, &root).unwrap();
        let seen = content(&root);
        testing::unmount(&root).unwrap();
        assert_eq!(seen, old, "mounted");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, ..ProptestConfig::default() })]

    #[test]
    fn merged_layers_are_the_tree_that_they_were_made_of(
        steps in prop::collection::vec((tree(), style()), 1..4)
    ) {
        let may = check(is_root(), "only root can mount layers and give files any mode");
        is_same_after(&steps, may);
    }
}
