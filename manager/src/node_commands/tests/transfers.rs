//! Pipes, and the relay between two nodes.

use tokio::time::timeout;

use super::*;
use crate::node_commands::{
    pipes::{MAX_CHUNK, MAX_PIPES, Pipe},
    relay::Transfer,
};

fn open(world: &World) -> Transfer {
    let term = world.broker.term().unwrap();
    Transfer::open(&term, &id("n1"), &id("n2")).unwrap()
}

#[tokio::test]
async fn a_checkpoint_arrives_complete_and_in_order() {
    let world = World::new().await;
    let (n1, n2) = (world.listen("n1"), world.listen("n2"));
    let transfer = open(&world);
    let sender = n1.send();
    sender.send(first_chunk(&transfer.from.id, 5, b"")).await;
    sender.send(chunk(b"abc")).await;
    sender.send(chunk(b"de")).await;
    let received: Vec<_> = n2.receive(&transfer.to.id).unwrap().collect().await;
    let received: Vec<_> = received.into_iter().map(|chunk| chunk.unwrap()).collect();
    let [first, ..] = &received[..] else {
        panic!("nothing has arrived");
    };
    assert_eq!(first.size, 5);
    let data: Vec<_> = received
        .iter()
        .flat_map(|chunk| chunk.data.to_vec())
        .collect();
    assert_eq!(data, b"abcde");
    sender.ended().await.unwrap();
    assert!(transfer.is_delivered());
    drop(transfer);
    assert!(world.is_idle());
}

#[tokio::test]
async fn a_receiver_that_does_not_read_stops_the_sender() {
    let world = World::new().await;
    let (n1, n2) = (world.listen("n1"), world.listen("n2"));
    let transfer = open(&world);
    let sender = n1.send();
    sender.send(first_chunk(&transfer.from.id, 100, b"x")).await;
    let mut taken = 1;
    let wait = Duration::from_millis(200);
    while timeout(wait, sender.chunks.send(Ok(chunk(b"x"))))
        .await
        .is_ok()
    {
        taken += 1;
        assert!(taken < 10, "the queue has no size limit");
    }
    let mut receiver = n2.receive(&transfer.to.id).unwrap();
    for _ in 0..taken {
        next(&mut receiver).await;
    }
    // The sender disconnects in the middle.
    drop(sender.chunks);
    let error = sender.call.await.unwrap().unwrap_err();
    assert_eq!(error.code(), Code::Aborted);
    let end = receiver.next().await.unwrap().unwrap_err();
    assert_eq!(
        end.code(),
        Code::Aborted,
        "an incomplete checkpoint never looks complete"
    );
    assert!(!transfer.is_delivered());
}

#[tokio::test]
async fn a_sender_hears_that_the_receiver_has_gone() {
    let world = World::new().await;
    let (n1, n2) = (world.listen("n1"), world.listen("n2"));
    let transfer = open(&world);
    let sender = n1.send();
    drop(n2.receive(&transfer.to.id).unwrap());
    sender.send(first_chunk(&transfer.from.id, 1, b"x")).await;
    assert_eq!(sender.ended().await.unwrap_err().code(), Code::Aborted);
}

#[tokio::test]
async fn only_the_two_nodes_take_part_and_only_once() {
    let world = World::new().await;
    let (n1, n2, n3) = (world.listen("n1"), world.listen("n2"), world.listen("n3"));
    let transfer = open(&world);
    let refused = async |node: &FakeNode, transfer_id: &str| {
        let sender = node.send();
        sender.send(first_chunk(transfer_id, 1, b"x")).await;
        sender.ended().await.unwrap_err().code()
    };
    for node in [&n2, &n3] {
        assert_eq!(refused(node, &transfer.from.id).await, Code::NotFound);
    }
    assert_eq!(refused(&n1, "unknown").await, Code::NotFound);
    for node in [&n1, &n3] {
        let refused = node.receive(&transfer.to.id).err().unwrap();
        assert_eq!(refused.code(), Code::NotFound);
    }
    let _receiver = n2.receive(&transfer.to.id).unwrap();
    let again = n2.receive(&transfer.to.id).err().unwrap();
    assert_eq!(again.code(), Code::FailedPrecondition);
    let sender = n1.send();
    sender.send(first_chunk(&transfer.from.id, 10, b"x")).await;
    // When this second chunk has been sent, the relay has accepted the stream of the first sender.
    sender.send(chunk(b"x")).await;
    assert_eq!(
        refused(&n1, &transfer.from.id).await,
        Code::FailedPrecondition
    );
    drop(transfer);
    assert_eq!(sender.ended().await.unwrap_err().code(), Code::Cancelled);
}

#[tokio::test]
async fn a_faulty_sender_is_refused() {
    static LARGE: [u8; MAX_CHUNK + 1] = [0; MAX_CHUNK + 1];
    let world = World::new().await;
    let n1 = world.listen("n1");
    for chunks in [
        &[(1, &b"ab"[..])][..],
        &[(3, b"a"), (0, b"")],
        &[(3, b"a"), (0, b"bcd")],
        &[(u64::MAX, &LARGE)],
    ] {
        let transfer = open(&world);
        let _receiver = world.listen("n2").receive(&transfer.to.id).unwrap();
        let sender = n1.send();
        for (at, &(size, data)) in chunks.iter().enumerate() {
            let transfer_id = if at == 0 { &*transfer.from.id } else { "" };
            sender.send(first_chunk(transfer_id, size, data)).await;
        }
        let refused = sender.ended().await.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    }
}

#[tokio::test]
async fn the_number_of_transfers_is_limited() {
    let world = World::new().await;
    let open: Vec<_> = (0..MAX_PIPES / 2).map(|_| open(&world)).collect();
    let term = world.broker.term().unwrap();
    let refused = Transfer::open(&term, "a", "b").err().unwrap();
    assert_eq!(refused.code(), Code::ResourceExhausted);
    drop(open);
    assert!(world.is_idle());
}

#[tokio::test]
async fn the_leader_and_a_node_exchange_bytes_of_unknown_length() {
    for is_closed in [true, false] {
        let world = World::new().await;
        let (n1, term) = (world.listen("n1"), world.broker.term().unwrap());
        let (typed, mut input) = tokio::sync::mpsc::channel(1);
        let input = futures_util::stream::poll_fn(move |cx| input.poll_recv(cx)).boxed();
        let to_node = Pipe::to_node(&term, &n1.id, input).unwrap();
        let (from_node, mut output) = Pipe::from_node(&term, &n1.id).unwrap();
        let (mut receiver, sender) = (n1.receive(&to_node.id).unwrap(), n1.send());
        sender.send(first_chunk(&from_node.id, 0, b"")).await;
        next(&mut output).await;
        for line in [b"one", b"two"] {
            typed.send(Ok(chunk(line))).await.unwrap();
            sender.send(next(&mut receiver).await).await;
            assert_eq!(next(&mut output).await.data, line[..]);
        }
        drop(typed);
        assert!(receiver.next().await.is_none());
        if is_closed {
            sender.send(chunk(b"")).await;
        }
        drop(sender.chunks);
        assert_eq!(sender.call.await.unwrap().is_ok(), is_closed);
        let rest: Vec<_> = output.map(|it| it.is_ok()).collect().await;
        assert_eq!(rest, [is_closed]);
    }
}
