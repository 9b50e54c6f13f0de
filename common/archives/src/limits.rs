//! The limits for the size of images.

/// The size limits for images from registries and archives.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The largest layer in bytes, packed.
    pub layer_bytes: u64,
    /// The largest layer in bytes, unpacked.
    pub unpacked_bytes: u64,
    /// The largest number of files in a layer.
    pub files: u64,
    /// The largest number of layers in an image.
    pub layers: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            layer_bytes: 64 << 30,
            unpacked_bytes: 256 << 30,
            files: 4_000_000,
            // Docker has the same limit.
            layers: 128,
        }
    }
}
