//! Reads any bytes as the stream of a BGP router, and as the body of each type of message.
#![no_main]

use libfuzzer_sys::fuzz_target;
use vipd_formats::wire::bgp::{self, Message};

fn read(mut stream: &[u8]) {
    loop {
        let before = stream.len();
        match bgp::parse(&mut stream) {
            Ok(None) => return assert!(before < bgp::LONGEST && stream.len() == before),
            Ok(Some(_)) => assert!((19..=bgp::LONGEST).contains(&(before - stream.len()))),
            Err(why) => {
                let answer = bgp::notification(&why);
                return assert_eq!(
                    bgp::parse(&mut &answer[..]),
                    Ok(Some(Message::Notification(why)))
                );
            }
        }
    }
}

fuzz_target!(|bytes: &[u8]| {
    read(bytes);
    let length = u16::try_from(bytes.len() + 19).unwrap_or(0).to_be_bytes();
    for kind in 1..=5 {
        read(&[&[0xff; 16][..], &length, &[kind], bytes].concat());
    }
});
