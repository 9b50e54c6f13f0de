//! Changes the sockets in the containers of an engine that is a member of the cluster itself.

use std::path::Path;

use bollard::models::ContainerSummaryStateEnum as State;
use skep_proto::v1::Mount;

use super::{Engine, entrance::EngineEntrance};
use crate::{
    executor::{
        container::{LABEL_NODE, LABEL_TASK},
        entrance::Inside as _,
    },
    task_sockets,
};

impl Engine {
    /// Mounts sockets in the running tasks of the engine's node. `choose` receives the ID of a task and the source with
    /// which a mount was created, and returns the socket that belongs there.
    ///
    /// # Errors
    /// The last failure. It does not affect the other containers.
    pub async fn mount_sockets(
        &self,
        node_id: &str,
        choose: impl Fn(&str, &Path) -> Option<String>,
    ) -> Result<(), String> {
        let containers = self
            .labelled(LABEL_NODE, node_id)
            .await
            .map_err(|it| it.to_string())?;
        let mut result = Ok(());
        for container in containers
            .into_iter()
            .filter(|it| it.state == Some(State::RUNNING))
        {
            let task_id = container
                .labels
                .and_then(|mut it| it.remove(LABEL_TASK))
                .unwrap_or_default();
            for point in container.mounts.unwrap_or_default() {
                let Some(source) = point.source.and_then(|it| choose(&task_id, Path::new(&it)))
                else {
                    continue;
                };
                let mount = Mount {
                    source,
                    target: point.destination.unwrap_or_default(),
                    readonly: point.rw == Some(false),
                    ..Mount::default()
                };
                let mounted = async {
                    let process = EngineEntrance::new(self.clone(), task_id.clone())
                        .process()
                        .await?;
                    task_sockets::replace(process, mount)
                        .await
                        .map_err(|it| it.to_string())
                };
                if let Err(why) = mounted.await {
                    result = Err(format!(
                        "cannot mount the Docker socket in task {task_id}: {why}"
                    ));
                }
            }
        }
        result
    }
}
