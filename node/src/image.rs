//! `swarmd image`: the images that a node has for containers without a Docker engine.
//!
//! These commands use the files of the node directly, also while it runs.

use std::{
    io::{self, Write},
    path::Path,
    time::{Duration, SystemTime},
};

use anyhow::bail;
use skep_images::{Error, Settings, Store, Summary};

use crate::{
    args::{self, ImageCommand},
    find_node,
};

/// How many digits of an ID are shown.
const SHORT_ID: usize = 12;

/// Runs a command for images.
pub async fn run(args: args::Image) -> anyhow::Result<()> {
    let state_dir = find_node::state_dir(args.state_dir)?;
    let path = state_dir.join("images");
    // Images can be loaded before the first start of a node.
    let is_load = matches!(args.command, ImageCommand::Load { .. });
    if !is_load && !path.exists() {
        bail!(
            "there are no images in {}; choose another with --state-dir",
            state_dir.display()
        );
    }
    let store = Store::open(&path, Settings::default()).await?;
    match args.command {
        ImageCommand::Load { file } => {
            let file = if file == Path::new("-") {
                "/dev/stdin".as_ref()
            } else {
                &*file
            };
            for image in store.load(file).await? {
                writeln!(io::stdout(), "Loaded image: {}", name(&image))?;
            }
        }
        ImageCommand::Ls { quiet } => {
            let images = store.list().await?;
            // A reader such as `head` can close the pipe early.
            let _ = print(&mut io::stdout().lock(), &images, quiet, SystemTime::now());
        }
        ImageCommand::Rm { images, force } => {
            for image in images {
                remove(&store, &image, force).await?;
            }
        }
    }
    Ok(())
}

async fn remove(store: &Store, image: &str, force: bool) -> anyhow::Result<()> {
    let removed = match store.remove(image, force).await {
        Err(Error::InUse(text)) => {
            bail!("{text}; stop them first, or use --force to remove only the name")
        }
        removed => removed?,
    };
    let mut out = io::stdout().lock();
    for name in removed.names {
        writeln!(out, "Untagged: {name}")?;
    }
    if let Some(id) = removed.id {
        writeln!(out, "Deleted: {id}")?;
    }
    Ok(())
}

fn name(image: &Summary) -> String {
    match &*image.names {
        [] => image.id.clone(),
        names => names.join(", "),
    }
}

fn short(id: &str) -> &str {
    let hex = id.trim_start_matches("sha256:");
    &hex[..SHORT_ID.min(hex.len())]
}

/// Prints a table with a line for each name.
fn print(out: &mut impl Write, images: &[Summary], quiet: bool, now: SystemTime) -> io::Result<()> {
    if quiet {
        return images
            .iter()
            .try_for_each(|image| writeln!(out, "{}", short(&image.id)));
    }
    let mut lines = vec![["IMAGE", "ID", "SIZE", "LAST USED", "CONTAINERS"].map(str::to_owned)];
    for image in images {
        let unnamed = ["<none>".to_owned()];
        let names = if image.names.is_empty() {
            &unnamed[..]
        } else {
            &image.names
        };
        for name in names {
            lines.push([
                name.clone(),
                short(&image.id).to_owned(),
                size(image.bytes),
                match image.containers.len() {
                    0 => ago(now.duration_since(image.used).unwrap_or_default()),
                    _ => "now".to_owned(),
                },
                image.containers.len().to_string(),
            ]);
        }
    }
    let width = |column: usize| {
        lines
            .iter()
            .map(|line| line[column].chars().count())
            .max()
            .unwrap_or(0)
    };
    let widths: Vec<_> = (0..lines[0].len()).map(width).collect();
    for line in &lines {
        let cells = line
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell:width$}"));
        writeln!(out, "{}", cells.collect::<Vec<_>>().join("   ").trim_end())?;
    }
    Ok(())
}

fn size(bytes: u64) -> String {
    let mut value = bytes as f64;
    for unit in ["B", "kB", "MB", "GB"] {
        if value < 1000.0 {
            let digits = usize::from(value < 100.0 && unit != "B");
            return format!("{value:.digits$} {unit}");
        }
        value /= 1000.0;
    }
    format!("{value:.1} TB")
}

fn ago(time: Duration) -> String {
    let minutes = time.as_secs() / 60;
    let (count, unit) = match minutes {
        0 => return "just now".to_owned(),
        1..60 => (minutes, "minute"),
        60..1440 => (minutes / 60, "hour"),
        _ => (minutes / 1440, "day"),
    };
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {unit}{plural} ago")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_a_line_for_each_name() {
        let now = SystemTime::now();
        let image = |names: &[&str], digit: &str, bytes, age, containers: &[&str]| Summary {
            is_pulled: true,
            id: format!("sha256:{}", digit.repeat(64)),
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            digests: Vec::new(),
            bytes,
            used: now - Duration::from_secs(age),
            containers: containers.iter().map(|name| (*name).to_owned()).collect(),
        };
        let images = [
            image(
                &["docker.io/library/app:1", "app.test/a:2"],
                "1",
                12_345_678,
                7200,
                &[],
            ),
            image(&[], "2", 999, 90, &["task"]),
        ];
        let text = |quiet| {
            let mut out = Vec::new();
            print(&mut out, &images, quiet, now).unwrap();
            String::from_utf8(out).unwrap()
        };
        assert_eq!(text(true), "111111111111\n222222222222\n");
        assert_eq!(
            text(false),
            "IMAGE                     ID             SIZE      LAST USED     CONTAINERS\n\
             docker.io/library/app:1   111111111111   12.3 MB   2 hours ago   0\n\
             app.test/a:2              111111111111   12.3 MB   2 hours ago   0\n\
             <none>                    222222222222   999 B     now           1\n"
        );
    }
}
