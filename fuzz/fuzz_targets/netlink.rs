//! Reads any bytes as a reply of the kernel about a socket, a tracked connection, and nftables.
#![no_main]

use libfuzzer_sys::fuzz_target;
use vipd_linux::net::conntrack::read_redirected;
use vipd_linux::net::nftables::Reply;
use vipd_linux::net::sockdiag::{SocketId, new_clients, proxy};
use vipd_linux::net::unix_sessions;

const POSTROUTING: u32 = 4;

fuzz_target!(|bytes: &[u8]| {
    if let Some(socket) = SocketId::read(bytes) {
        socket.waiting_client();
    }
    proxy::read_connection(bytes, proxy::read_listener(bytes).as_slice());
    new_clients::read_ended(bytes);
    unix_sessions::count(&String::from_utf8_lossy(bytes), "admin.sock");
    read_redirected(bytes);
    let reply = Reply(bytes);
    reply.generation();
    reply.table();
    reply.is_foreign_chain("nat", POSTROUTING);
    assert!(reply.keys().flatten().count() <= bytes.len());
});
