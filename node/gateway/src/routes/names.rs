//! Names for services that have none.

use rand::RngExt as _;

const FIRST: [&str; 24] = [
    "amber", "brisk", "calm", "clear", "coral", "early", "fair", "fresh", "gentle", "golden",
    "green", "keen", "light", "lucky", "mild", "noble", "quick", "quiet", "ready", "sharp",
    "silver", "steady", "sunny", "warm",
];

const SECOND: [&str; 24] = [
    "acacia", "aster", "bramble", "cedar", "clover", "daisy", "elder", "fennel", "heather",
    "hazel", "iris", "juniper", "lavender", "linden", "lotus", "maple", "mint", "poppy", "rowan",
    "sage", "thistle", "thyme", "willow", "yarrow",
];

/// Returns a random name such as `calm_clover4821`. The number makes collisions unlikely.
pub fn random() -> String {
    let mut random = rand::rng();
    let first = FIRST[random.random_range(..FIRST.len())];
    let second = SECOND[random.random_range(..SECOND.len())];
    format!("{first}_{second}{}", random.random_range(0..10_000))
}
