//! An input for the engine and the store: an image, and the registry that has it.

use std::{io::Write as _, sync::Arc};

use base64::prelude::{BASE64_URL_SAFE, Engine as _};
use flate2::{Compression, GzBuilder};
use serde_json::{Value, json};
use skep_images::Platform;

use crate::{
    archive::{Layer, sha256},
    certificates::{Installed, Tls},
    lab::media_type,
    proxy::{Behaviour, Call, Reaction},
};

/// The tag that is pulled.
pub(crate) const TAG: &str = "1";

pub(crate) struct Case {
    pub(crate) name: String,
    pub(crate) blobs: Vec<Vec<u8>>,
    /// Manifests and indexes with their tag or digest.
    pub(crate) manifests: Vec<(String, Vec<u8>)>,
    /// The registry's name, without a port. `docker.io` also has a mirror.
    pub(crate) host: &'static str,
    pub(crate) tls: Option<Tls>,
    pub(crate) installed: &'static [Installed],
    pub(crate) behaviour: Behaviour,
    pub(crate) login: String,
    /// The number of tasks that start after the first one. If there are any, only their requests are compared.
    pub(crate) later_tasks: usize,
    /// Whether the store is asked again after temporary errors, as by a worker.
    pub(crate) is_retried: bool,
    /// Whether the engine refuses the input. Without this, a broken case would pass, because both refuse it.
    pub(crate) is_refused: bool,
    /// Whether Docker 20.10 behaves differently from the later versions, which count.
    pub(crate) needs_new_engine: bool,
}

/// The parts of an image that a case can change.
pub(crate) struct Draft {
    /// Each layer, unpacked and packed.
    pub(crate) layers: Vec<(Vec<u8>, Vec<u8>)>,
    /// The members of the configuration beside `rootfs`, as text, because their order and repetition can matter.
    pub(crate) config: String,
    pub(crate) change_manifest: fn(&mut Value),
}

impl Draft {
    /// Returns an image whose only layer is unique, so that the engine cannot have it from another case.
    pub(crate) fn new(name: &str) -> Self {
        let architecture = Platform::host().architecture;
        let draft = Self {
            layers: Vec::new(),
            config: format!(r#""os":"linux","architecture":"{architecture}""#),
            change_manifest: |_| {},
        };
        let first = Layer::new().file("case", name).directory("work");
        draft.layer(first.finish())
    }

    pub(crate) fn layer(mut self, layer: Vec<u8>) -> Self {
        // The comment makes each packed layer unique. The engine would join downloads of the same one.
        let first = self.layers.first().map_or(&layer, |first| &first.0);
        let builder = GzBuilder::new().comment(sha256(first));
        let mut packed = builder.write(Vec::new(), Compression::fast());
        packed.write_all(&layer).unwrap();
        self.layers.push((layer, packed.finish().unwrap()));
        self
    }
}

impl Case {
    /// Returns a case without an image.
    pub(crate) fn empty(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            blobs: Vec::new(),
            manifests: Vec::new(),
            host: "127.0.0.1",
            tls: None,
            installed: &[],
            behaviour: Arc::new(|_| Reaction::Forward),
            login: String::new(),
            later_tasks: 0,
            is_retried: false,
            is_refused: false,
            needs_new_engine: false,
        }
    }

    pub(crate) fn new(name: &str, change: impl FnOnce(Draft) -> Draft) -> Self {
        let mut case = Self::empty(name);
        case.add_image(change(Draft::new(name)));
        case.tag(TAG)
    }

    /// Adds an image without a tag. Returns its descriptor.
    pub(crate) fn add_image(&mut self, draft: Draft) -> Value {
        let digests: Vec<_> = draft.layers.iter().map(|layer| sha256(&layer.0)).collect();
        let rootfs = json!({"type": "layers", "diff_ids": digests});
        let config = format!(r#"{{"rootfs":{rootfs},{}}}"#, draft.config);
        let mut add = |kind: &str, blob: Vec<u8>| {
            let described = describe(&format!("application/vnd.oci.image.{kind}"), &blob);
            self.blobs.push(blob);
            described
        };
        let layers = draft.layers.into_iter();
        let layers: Vec<_> = layers.map(|it| add("layer.v1.tar+gzip", it.1)).collect();
        let mut manifest = json!({
            "schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": add("config.v1+json", config.into()), "layers": layers,
        });
        (draft.change_manifest)(&mut manifest);
        self.add_document(&manifest)
    }

    /// Adds an index without a tag. Returns its descriptor.
    pub(crate) fn add_index(&mut self, entries: &[Value]) -> Value {
        let kind = "application/vnd.oci.image.index.v1+json";
        self.add_document(&json!({"schemaVersion": 2, "mediaType": kind, "manifests": entries}))
    }

    fn add_document(&mut self, document: &Value) -> Value {
        let bytes = document.to_string().into_bytes();
        let described = describe(&media_type(&bytes), &bytes);
        self.manifests.push((sha256(&bytes), bytes));
        described
    }

    /// Tags the document that was added last.
    pub(crate) fn tag(mut self, tag: &str) -> Self {
        let last = self.manifests.last().unwrap().1.clone();
        self.manifests.push((tag.to_owned(), last));
        self
    }

    pub(crate) fn at(self, host: &'static str, tls: Option<Tls>) -> Self {
        Self { host, tls, ..self }
    }

    pub(crate) fn installed(self, installed: &'static [Installed]) -> Self {
        Self { installed, ..self }
    }

    pub(crate) fn behind(
        self,
        react: impl Fn(&mut Call) -> Reaction + Send + Sync + 'static,
    ) -> Self {
        Self {
            behaviour: Arc::new(react),
            ..self
        }
    }

    pub(crate) fn login(self, json: &str) -> Self {
        Self {
            login: BASE64_URL_SAFE.encode(json),
            ..self
        }
    }

    pub(crate) fn later_tasks(self, later_tasks: usize) -> Self {
        Self {
            later_tasks,
            ..self
        }
    }

    pub(crate) fn retried(self) -> Self {
        Self {
            is_retried: true,
            ..self
        }
    }

    pub(crate) fn refused(self) -> Self {
        Self {
            is_refused: true,
            ..self
        }
    }

    pub(crate) fn on_new_engines(self) -> Self {
        Self {
            needs_new_engine: true,
            ..self
        }
    }
}

fn describe(media_type: &str, bytes: &[u8]) -> Value {
    json!({"mediaType": media_type, "digest": sha256(bytes), "size": bytes.len()})
}
