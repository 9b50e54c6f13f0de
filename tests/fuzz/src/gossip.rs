//! The gossip that Docker engines send to a manager, after its decryption.

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let ping = b"\x00\x82\xa5SeqNo\x01\xa4Node\xa2me";
    let event = b"\x08\x02\x12\x04\x08\x01\x10\x07";
    let seeds: [&[&[u8]]; 4] = [
        &[b"\x0c\0\0\0\0\x07\x01\x00\x11", ping],
        &[b"\x06\x81\xa5Nodes\x01\x83\xa4Name\xa2me\xa5State\x02\xabIncarnation\x05"],
        &[
            b"\x08\x81\xaaUserMsgLen\x16\x08\x04\x12\x12\x2a\x10\x08\x05\x12\x0c\x0a\x0a\x0a\x08",
            event,
        ],
        // LZW: the code that clears the table, the byte 0, and the code of the end.
        &[b"\x09\x81\xa3Buf\xa4\x00\x01\x04\x04"],
    ];
    seeds.map(<[_]>::concat).into()
}

pub(crate) fn run(input: &[u8]) {
    skep_manager::decode_gossip(input);
}
