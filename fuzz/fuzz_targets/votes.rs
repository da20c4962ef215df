//! Reads any bytes as the file with the votes of an earlier run.
#![no_main]

use std::net::IpAddr;

use libfuzzer_sys::fuzz_target;
use sha2::{Digest as _, Sha256};
use vipd_data::votes::list::AddressList;
use vipd_linux::state::vote_store::{Origin, read};

const ORIGIN: Origin = Origin { boot: 0, voters: 0 };
/// The bytes of a record between the id of its list and its checksum.
const VOTE: usize = 62;

fuzz_target!(|bytes: &[u8]| {
    read(bytes, ORIGIN);
    // A fuzzer cannot guess a checksum, so the bytes also become a valid record and what follows it.
    let Some((vote, rest)) = bytes.split_first_chunk::<VOTE>() else { return };
    let Some((address, rest)) = rest.split_first_chunk::<16>() else { return };
    let list = AddressList::new(false, [IpAddr::from(*address)]);
    let record = [&1_u16.to_be_bytes()[..], &[0], &list.id().0.to_be_bytes(), vote].concat();
    let checksum = &Sha256::digest(&record)[..8];
    let mut file = [&b"vipd-v5\n"[..], &[0; 32], &record, checksum, address].concat();
    assert_eq!(read(&file, ORIGIN).map(|votes| votes.len()), Some(1));
    assert!(read(&file[..file.len() - 1], ORIGIN).is_none());
    assert!(read(&file, Origin { boot: 1, ..ORIGIN }).is_none());
    file.extend(rest);
    read(&file, Origin { voters: 1, ..ORIGIN });
});
