//! The texts in this file are those that released versions have stored.

use super::*;

const MOVE: &str = "`swarmctl volume move db --to NODE` while its node is up, restore it with `swarmctl volume import db \
                    FILE --node NODE`, or start empty with `swarmctl volume use db --empty --node NODE`";
const OLD: &str = "; the old task stays until this one runs";
const STOP: &str = "service update --update-order stop-first web";

#[test]
fn a_stored_reason_is_read_with_its_problem_and_remedy() {
    let volume = |rest: &str| format!("no suitable node (its volume db is on n1, {rest}");
    let again = "if that machine has joined again, run `swarmctl volume use db --node";
    let moved = |problem: String| {
        let text = format!("{problem}; move it with {MOVE}");
        (text, problem, Some(format!("move the volume with {MOVE}")))
    };
    let stopped = |start: &str| {
        let text = format!("{start}{OLD}. To stop it first: {STOP}");
        (
            text,
            format!("{start}{OLD}"),
            Some(format!("stop the old task first: swarmctl {STOP}")),
        )
    };
    let plain = |text: &str| (text.to_owned(), text.to_owned(), None);
    let joined = |problem: String, separator: &str, remedy: String| {
        (
            format!("{problem}{separator}{remedy}"),
            problem,
            Some(remedy),
        )
    };
    let replace = MOVE.split_once("is up, ").unwrap().1;
    for (text, problem, remedy) in [
        plain("no suitable node"),
        plain("no suitable node (insufficient resources on 2 nodes; a full disk on 1 node)"),
        plain("no suitable node (missing plugin on 1 node): needs a (b); n2 is down"),
        stopped("no suitable node (host-mode port already in use on 1 node)"),
        stopped("host-mode port already in use on 1 node"),
        moved(volume("which is down)")),
        moved(volume("which is paused)")),
        moved(volume("which is drained)")),
        moved(volume("which is not ready)")),
        moved(volume(&format!("which is down); {again} x1`"))),
        moved(volume("which cannot run the task): a full disk on 1 node")),
        moved(volume(&format!(
            "which cannot run the task): a: b{OLD}. To stop it first: {STOP}"
        ))),
        joined(
            volume("which has left the cluster)"),
            "; ",
            format!("{again} NODE`; otherwise {replace}"),
        ),
        joined(
            volume("and logs is on n2)"),
            ": ",
            format!("move it with {}", MOVE.replace("db", "VOLUME")),
        ),
        joined(
            volume("where another one is outdated or busy)"),
            ": ",
            "see `swarmctl volume ls`".to_owned(),
        ),
    ] {
        let found = Waiting::of(&text).expect(&text);
        assert_eq!(
            (found.to_string(), found.problem(), found.remedy()),
            (text, problem, remedy)
        );
    }
}

#[test]
fn a_text_of_another_program_is_not_mistaken() {
    for text in [
        "",
        "no such image",
        "no suitable node (",
        "no suitable node (its volume db is on n1, somehow)",
    ] {
        assert_eq!(Waiting::of(text), None, "{text}");
    }
}

#[test]
fn a_hold_is_stored_as_it_was_read() {
    let of = |text: &str| {
        Hold::of(&VolumeRecord {
            hold: text.to_owned(),
            ..Default::default()
        })
    };
    assert_eq!(of(""), None);
    for (text, hold) in [
        ("is moving to n2", Hold::Move("n2".to_owned())),
        ("is being exported", Hold::Export),
        ("is being replaced", Hold::Replacement),
        ("is being removed", Hold::Removal),
        ("is being copied", Hold::Other("being copied".to_owned())),
    ] {
        assert_eq!((of(text), hold.stored()), (Some(hold), text.to_owned()));
    }
}

#[test]
fn the_texts_of_swarmkit_and_of_earlier_versions_are_known() {
    let conflict = "rpc error: code = Unknown desc = update out of sequence";
    assert_eq!(Conflict::of(conflict), Some(Conflict::Version));
    assert_eq!(
        Conflict::of("only updates to Labels are allowed"),
        Some(Conflict::Content)
    );
    assert_eq!(Conflict::of("service x not found"), None);
    let killed = "task: non-zero exit (137): it used more memory than its limit";
    assert_eq!(Ended::of(killed), Some(Ended::OutOfMemory));
    let in_engine = "task: non-zero exit (137): out of memory: the kernel killed it at its limit";
    assert_eq!(Ended::of(in_engine), Some(Ended::OutOfMemory));
    assert_eq!(Ended::of("task: non-zero exit (137)"), None);
    assert!(Notice::Locked.begins("Swarm is encrypted and needs to be unlocked"));
}
