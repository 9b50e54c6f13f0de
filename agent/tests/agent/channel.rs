//! The channel on which a node receives commands.

use skep_proto::skep::{ListCheckpointsRequest, node_command::Command};
use tonic::Code;

use crate::node::Node;

#[tokio::test]
async fn an_unknown_command_is_answered_and_later_ones_run() {
    let node = Node::new();
    let manager = node.cluster.manager("m1").await;
    let _agent = node.agent(&[&manager]);
    // A node decodes the command of a later version as none.
    let result = manager.commands.run("unknown", None).await;
    assert_eq!(Code::from(result.code), Code::Unimplemented);
    assert!(result.error.contains("upgrade the node"), "{result:?}");
    let list = Command::List(ListCheckpointsRequest::default());
    assert_eq!(manager.commands.run("known", list).await.code, 0);
}
