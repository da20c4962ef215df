//! A TCP acknowledgement with numbers that are not valid, known as a tickle.
//!
//! A client that has the connection answers with its real numbers (RFC 9293 §3.10.7.4: an
//! unacceptable segment is answered with an acknowledgement). A host that does not know the
//! connection answers that with a reset (§3.10.7.1), which the client accepts. So the new holder of
//! an address can end connections of which it only knows the two ends.

use super::checksum::{fold, pseudo_header, sum};
use super::ip::{self, TCP};
use super::peer::connections::Connection;

/// Bytes of a TCP header without options.
const SEGMENT: u16 = 20;
const ACK: u8 = 0x10;
/// How much the client could send if it accepted this segment after all.
const WINDOW: u16 = 1024;

/// The sequence and acknowledgement numbers for one of several segments to the same client. The
/// second segment is half of the number space away from the first, so at least one of them is
/// outside of any window (RFC 7323 §2.3: less than 2^30).
fn numbers(connection: &Connection, round: usize) -> (u32, u32) {
    let shift = match round % 4 {
        0 => 0,
        1 => 1 << 31,
        2 => 1 << 30,
        _ => 3 << 30,
    };
    let fingerprint = connection.fingerprint();
    let half = |bits: u64| u32::try_from(bits & u64::from(u32::MAX)).unwrap_or(0);
    (half(fingerprint).wrapping_add(shift), half(fingerprint >> 32).wrapping_add(shift))
}

/// An IP packet from the served end of `connection` to its client. The numbers differ in each
/// round.
pub fn tickle(connection: &Connection, round: usize) -> Vec<u8> {
    let (sequence, acknowledged) = numbers(connection, round);
    let (from, to) = (connection.local(), connection.remote());
    let mut segment = Vec::with_capacity(SEGMENT.into());
    segment.extend(from.port().to_be_bytes());
    segment.extend(to.port().to_be_bytes());
    segment.extend(sequence.to_be_bytes());
    segment.extend(acknowledged.to_be_bytes());
    // The header has five words.
    segment.extend([5 << 4, ACK]);
    segment.extend(WINDOW.to_be_bytes());
    segment.extend([0; 4]);
    let sum = sum(&segment) + pseudo_header(from.ip(), to.ip(), TCP, segment.len());
    if let Some(place) = segment.get_mut(16..18) {
        place.copy_from_slice(&(!fold(sum)).to_be_bytes());
    }
    ip::packet(from.ip(), to.ip(), TCP, &segment)
}

#[cfg(test)]
mod tests {
    use pnet_packet::ipv4::{self, Ipv4Packet};
    use pnet_packet::ipv6::Ipv6Packet;
    use pnet_packet::tcp::{self, TcpFlags, TcpPacket};

    use super::*;

    fn connection(local: &str, remote: &str) -> Connection {
        Connection::new(local.parse().unwrap(), remote.parse().unwrap()).unwrap()
    }

    #[test]
    fn another_library_reads_the_segment() {
        let check = |connection: &Connection, segment: &[u8], right: u16| {
            let expected = numbers(connection, 1);
            let segment = TcpPacket::new(segment).unwrap();
            assert_eq!((segment.get_source(), segment.get_destination()), (5000, 40_000));
            assert_eq!((segment.get_sequence(), segment.get_acknowledgement()), expected);
            assert_eq!((segment.get_flags(), segment.get_data_offset()), (TcpFlags::ACK, 5));
            assert_eq!(segment.get_checksum(), right);
        };
        let v4 = connection("192.0.2.85:5000", "198.51.100.7:40000");
        let packet = tickle(&v4, 1);
        let ip = Ipv4Packet::new(&packet).unwrap();
        assert_eq!(usize::from(ip.get_total_length()), packet.len());
        assert_eq!(ip.get_checksum(), ipv4::checksum(&ip));
        let segment = TcpPacket::new(&packet[20..]).unwrap();
        let right = tcp::ipv4_checksum(&segment, &ip.get_source(), &ip.get_destination());
        check(&v4, &packet[20..], right);

        let v6 = connection("[fd00::85]:5000", "[fd00::7]:40000");
        let packet = tickle(&v6, 1);
        let ip = Ipv6Packet::new(&packet).unwrap();
        assert_eq!(usize::from(ip.get_payload_length()) + 40, packet.len());
        let segment = TcpPacket::new(&packet[40..]).unwrap();
        let right = tcp::ipv6_checksum(&segment, &ip.get_source(), &ip.get_destination());
        check(&v6, &packet[40..], right);
    }

    #[test]
    fn two_rounds_are_half_of_the_number_space_apart() {
        for port in 1..100 {
            let connection = connection("192.0.2.85:5000", &format!("198.51.100.7:{port}"));
            let ((one, _), (two, _)) = (numbers(&connection, 0), numbers(&connection, 1));
            assert_eq!(two.wrapping_sub(one), 1 << 31);
        }
    }
}
