//! The rate at which the tasks of one service start, at two sizes.

use std::time::Instant;

use super::{
    LIMIT, Options,
    skep::Skep,
    table::{Table, number},
};
use crate::{cluster::spec, service_load};

const WORKERS: u64 = 5;

pub(super) async fn measure(options: &Options) -> anyhow::Result<Table> {
    let mut table = Table::new("tasks started a second");
    for _ in 0..options.rounds {
        for (name, swarmd) in options.builds()? {
            let mut rates = Vec::new();
            for tasks in [4500, 45_000].map(|it| it / options.smaller) {
                let mut skep = Skep::start(&swarmd).await?;
                skep.add_workers(WORKERS, "").await?;
                let start = Instant::now();
                let id =
                    service_load::create(&mut skep.client, spec("web", tasks, &["true"])).await?;
                service_load::running(&mut skep.client, &id, tasks, LIMIT).await?;
                let rate = tasks as f64 / start.elapsed().as_secs_f64();
                table.add(&format!("{} tasks", number(tasks as f64)), name, rate);
                rates.push(rate);
            }
            table.add(
                "the second as a share of the first",
                name,
                rates[1] / rates[0],
            );
        }
    }
    Ok(table)
}
