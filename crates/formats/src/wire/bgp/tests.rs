use std::net::{IpAddr, Ipv6Addr};

use super::*;

fn framed(kind: u8, body: &[u8]) -> Vec<u8> {
    let length = u16::try_from(HEADER + body.len()).unwrap().to_be_bytes();
    [&MARKER[..], &length, &[kind], body].concat()
}

fn open_with(parameters: &[u8]) -> Vec<u8> {
    framed(OPEN, &[&[4, 0xfd, 0xe8, 0, 9, 10, 0, 0, 1][..], parameters].concat())
}

#[test]
fn an_open_is_read_only_when_it_is_complete() {
    let families = vec![Family::V6];
    let own = Open {
        asn: 4_200_000_000,
        hold_time: 3,
        id: 7,
        families,
        has_long_as: true,
        restart_time: Some(3),
    };
    let bytes = open(&own, true);
    assert_eq!(bytes[20..22], 23_456_u16.to_be_bytes());
    for end in 0..bytes.len() {
        assert_eq!(parse(&mut &bytes[..end]), Ok(None));
    }
    assert_eq!(parse(&mut &bytes[..]), Ok(Some(Message::Open(own))));
}

#[test]
fn a_router_that_names_no_family_takes_ipv4() {
    for parameters in [&[0][..], &[4, 2, 2, 99, 0], &[255, 255, 0, 5, 2, 0, 2, 99, 0]] {
        let Ok(Some(Message::Open(open))) = parse(&mut &open_with(parameters)[..]) else {
            panic!("{parameters:?}")
        };
        assert_eq!((open.asn, open.families, open.has_long_as), (65_000, vec![Family::V4], false));
    }
}

#[test]
fn each_mistake_has_its_notification() {
    for (bytes, code, data) in [
        (vec![0; 19], (1, 1), &[][..]),
        (framed(UPDATE, &[0; 4078])[..19].to_vec(), (1, 2), &[16, 1]),
        (framed(KEEPALIVE, &[0]), (1, 2), &[0, 20]),
        (framed(NOTIFICATION, &[6]), (1, 2), &[0, 20]),
        (framed(9, &[]), (1, 3), &[9]),
        (framed(OPEN, &[3, 0, 1, 0, 9, 1, 1, 1, 1, 0]), (2, 1), &[0, 4]),
        (framed(OPEN, &[4, 0, 1, 0, 9, 0, 0, 0, 0, 0]), (2, 3), &[]),
        (open_with(&[2, 1, 0]), (2, 4), &[]),
        (open_with(&[9, 2, 0]), (2, 0), &[]),
        (open_with(&[5, 2, 3, 65, 1, 0]), (2, 0), &[]),
        (framed(UPDATE, &[0, 9, 0, 0]), (3, 1), &[]),
        (framed(UPDATE, &[0, 0, 0, 3, 0x40, 1, 1]), (3, 1), &[]),
        (framed(UPDATE, &[0, 0, 0, 0, 33, 1, 2, 3, 4, 5]), (3, 10), &[]),
    ] {
        assert_eq!(
            parse(&mut &bytes[..]),
            Err(Notification { code, data: data.to_vec() }),
            "{bytes:?}"
        );
    }
}

#[test]
fn an_old_router_gets_a_long_as_number_in_a_second_path() {
    let path = Path {
        asn: Some(0x0102_0304),
        has_long_as: false,
        next_hop: [10, 0, 0, 2].into(),
        med: 7,
        communities: &[],
    };
    let body: [&[u8]; 7] = [
        &[0, 0, 0, 34],
        &[0x40, 1, 1, 0],
        &[0x40, 2, 4, 2, 1, 0x5b, 0xa0],
        &[0x40, 3, 4, 10, 0, 0, 2],
        &[0x80, 4, 4, 0, 0, 0, 7],
        &[0xc0, 17, 6, 2, 1, 1, 2, 3, 4],
        &[32, 192, 0, 2, 85],
    ];
    assert_eq!(announce(&path, &[[192, 0, 2, 85].into()]), framed(UPDATE, &body.concat()));
}

#[test]
fn many_addresses_are_spread_over_valid_messages() {
    let all: Vec<IpAddr> = (1..=1000).map(|n| Ipv6Addr::from_bits(n).into()).collect();
    let communities = &[Community::Large([1, 2, 3]); Community::MOST];
    let path =
        Path { asn: Some(1 << 20), has_long_as: false, next_hop: all[0], med: 0, communities };
    for bytes in [announce(&path, &all), withdraw(Family::V6, &all)] {
        let mut rest = &bytes[..];
        assert_eq!(std::iter::from_fn(|| parse(&mut rest).unwrap()).count(), 5);
        assert!(rest.is_empty());
    }
}
