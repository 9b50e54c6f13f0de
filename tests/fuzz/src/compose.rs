//! Loads and converts a Compose file that also stands for the files that it names. Then reads the same bytes as `.env`.

use std::{collections::BTreeMap, path::PathBuf};

use skep_compose::{Options, Project};

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let texts = [
        include_str!("../../../examples/shop/compose.yaml"),
        include_str!("../../../client/compose/tests/projects/keys/compose.yaml"),
        include_str!("../../../client/compose/tests/projects/merged/compose.yaml"),
        include_str!("../../../client/compose/tests/projects/included/compose.yaml"),
        include_str!("../../../client/compose/tests/projects/variables/compose.yaml"),
        include_str!("../../../client/compose/tests/projects/variables/.env"),
    ];
    texts.map(Vec::from).into()
}

pub(crate) fn run(input: &[u8]) {
    let options = Options {
        directory: "/p".into(),
        ..Default::default()
    };
    for names in [
        &[
            "compose.yaml",
            "sub/compose.yaml",
            "lib/common.yaml",
            "nginx.conf",
            "app.py",
        ][..],
        &[".env"],
    ] {
        let files = names
            .iter()
            .map(|name| (options.directory.join(name), input.to_vec()));
        let files: BTreeMap<PathBuf, _> = files.collect();
        if let Ok(project) = Project::load(&options, &files) {
            project.to_yaml();
            drop(project.stack(&files, &[], &Default::default()));
            drop(project.swarm_stack(&files, &[]));
        }
    }
}
