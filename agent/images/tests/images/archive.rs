//! Makes layers and images.

use std::{io::Write as _, path::Path};

use flate2::{Compression, write::GzEncoder};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use tar::{Builder, EntryType, Header};

/// Returns the digest of some bytes, without `sha256:`.
pub(crate) fn hex(bytes: &[u8]) -> String {
    let digest = digest(&SHA256, bytes);
    digest
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

pub(crate) fn sha256(bytes: &[u8]) -> String {
    format!("sha256:{}", hex(bytes))
}

pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
    packed.write_all(bytes).unwrap();
    packed.finish().unwrap()
}

/// An archive with arbitrary entries, including malicious ones.
pub(crate) struct Layer(Builder<Vec<u8>>);

impl Layer {
    pub(crate) fn new() -> Self {
        Self(Builder::new(Vec::new()))
    }

    /// Adds an entry. `path` and `link` are not checked.
    pub(crate) fn entry(
        mut self,
        kind: EntryType,
        path: &str,
        link: &str,
        mode: u32,
        content: &[u8],
    ) -> Self {
        let mut header = Header::new_gnu();
        let mut name = |field: usize, text: &str| {
            assert!(text.len() < 100, "the name is too long for this helper");
            header.as_mut_bytes()[field..field + text.len()].copy_from_slice(text.as_bytes());
        };
        name(0, path);
        name(157, link);
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1_600_000_000);
        header.set_size(content.len() as u64);
        header.set_cksum();
        self.0.append(&header, content).unwrap();
        self
    }

    pub(crate) fn file(self, path: &str, content: impl AsRef<[u8]>) -> Self {
        self.entry(EntryType::Regular, path, "", 0o644, content.as_ref())
    }

    pub(crate) fn directory(self, path: &str) -> Self {
        self.entry(EntryType::Directory, path, "", 0o755, b"")
    }

    pub(crate) fn symlink(self, path: &str, target: &str) -> Self {
        self.entry(EntryType::Symlink, path, target, 0o777, b"")
    }

    pub(crate) fn hard_link(self, path: &str, target: &str) -> Self {
        self.entry(EntryType::Link, path, target, 0o644, b"")
    }

    /// Adds pax records before the next entry.
    pub(crate) fn pax(mut self, records: &[(&str, &[u8])]) -> Self {
        self.0
            .append_pax_extensions(records.iter().copied())
            .unwrap();
        self
    }

    pub(crate) fn device(mut self, kind: EntryType, path: &str, numbers: (u32, u32)) -> Self {
        let mut header = Header::new_gnu();
        header.set_path(path).unwrap();
        header.set_entry_type(kind);
        header.set_mode(0o666);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header.set_size(0);
        header.set_device_major(numbers.0).unwrap();
        header.set_device_minor(numbers.1).unwrap();
        header.set_cksum();
        self.0.append(&header, &b""[..]).unwrap();
        self
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.0.into_inner().unwrap()
    }
}

/// An image: its configuration, its manifest and its packed layers.
#[derive(Clone)]
pub(crate) struct TestImage {
    pub(crate) config: Vec<u8>,
    pub(crate) manifest: Vec<u8>,
    pub(crate) layers: Vec<Vec<u8>>,
}

impl TestImage {
    /// Makes an image of unpacked layers. `run` is the part `config` of its configuration.
    pub(crate) fn new(layers: &[Vec<u8>], run: Value) -> Self {
        let diff_ids: Vec<_> = layers.iter().map(|layer| sha256(layer)).collect();
        let config = json!({
            "architecture": skep_images::Platform::host().architecture,
            "os": "linux",
            "config": run,
            "rootfs": {"type": "layers", "diff_ids": diff_ids},
        });
        let config = config.to_string().into_bytes();
        let layers: Vec<_> = layers.iter().map(|layer| gzip(layer)).collect();
        let descriptor = |kind: &str, bytes: &[u8]| {
            json!({
                "mediaType": format!("application/vnd.oci.image.{kind}"),
                "digest": sha256(bytes),
                "size": bytes.len(),
            })
        };
        let manifest = json!({
            "schemaVersion": 2,
            "config": descriptor("config.v1+json", &config),
            "layers": layers.iter().map(|layer| descriptor("layer.v1.tar+gzip", layer)).collect::<Vec<_>>(),
        });
        Self {
            config,
            manifest: manifest.to_string().into_bytes(),
            layers,
        }
    }

    /// Makes an image of one layer with one file.
    pub(crate) fn with_file(path: &str, content: impl AsRef<[u8]>) -> Self {
        Self::new(&[Layer::new().file(path, content).finish()], json!({}))
    }

    pub(crate) fn id(&self) -> String {
        sha256(&self.config)
    }

    /// Returns the image as an OCI layout in a tar archive. `names` are its annotations.
    pub(crate) fn oci_archive(&self, names: &[(&str, &str)]) -> Vec<u8> {
        let annotations: serde_json::Map<String, Value> = names
            .iter()
            .map(|(key, name)| ((*key).to_owned(), json!(name)))
            .collect();
        let index = json!({"schemaVersion": 2, "manifests": [{
            "digest": sha256(&self.manifest), "size": self.manifest.len(), "annotations": annotations,
        }]});
        let mut archive = Layer::new()
            .file("oci-layout", r#"{"imageLayoutVersion":"1.0.0"}"#)
            .file("index.json", index.to_string());
        for blob in self.layers.iter().chain([&self.config, &self.manifest]) {
            archive = archive.file(&format!("blobs/sha256/{}", hex(blob)), blob);
        }
        archive.finish()
    }

    /// Returns the archive that `docker save` wrote before version 25.
    pub(crate) fn docker_archive(&self, tag: &str, layers: &[Vec<u8>]) -> Vec<u8> {
        let config = format!("{}.json", hex(&self.config));
        let names: Vec<_> = (0..layers.len())
            .map(|at| format!("layer-{at}/layer.tar"))
            .collect();
        let manifest = json!([{"Config": config, "RepoTags": [tag], "Layers": names}]);
        let mut archive = Layer::new().file(&config, &self.config);
        for (name, layer) in names.iter().zip(layers) {
            archive = archive.file(name, layer);
        }
        archive.file("manifest.json", manifest.to_string()).finish()
    }
}

/// Writes an archive to a file.
pub(crate) fn write(directory: &Path, name: &str, archive: &[u8]) -> std::path::PathBuf {
    let path = directory.join(name);
    std::fs::write(&path, archive).unwrap();
    path
}
