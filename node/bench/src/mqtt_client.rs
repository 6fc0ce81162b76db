//! A minimal blocking MQTT 3.1.1 client, for what simulated fleets cannot send.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Flags of CONNECT.
pub const CLEAN_SESSION: u8 = 2;
pub const PERSISTENT_SESSION: u8 = 0;

const TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;

pub fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

pub fn write_packet(out: &mut Vec<u8>, kind: u8, parts: &[&[u8]]) {
    out.push(kind);
    prost::encoding::encode_varint(parts.iter().map(|part| part.len() as u64).sum(), out);
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

/// Sends a packet and reads a response of `N` bytes.
pub fn request<const N: usize>(socket: &mut TcpStream, kind: u8, parts: &[&[u8]]) -> io::Result<[u8; N]> {
    let (mut packet, mut response) = (Vec::new(), [0; N]);
    write_packet(&mut packet, kind, parts);
    socket.write_all(&packet)?;
    socket.read_exact(&mut response).map(|()| response)
}

/// Connects without a keep-alive.
pub fn connect(endpoint: SocketAddr, id: &str, flags: u8) -> io::Result<TcpStream> {
    let mut socket = TcpStream::connect(endpoint)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    match request(&mut socket, CONNECT, &[&text("MQTT"), &[4, flags, 0, 0], &text(id)])? {
        [CONNACK, 2, _, 0] => Ok(socket),
        [_, _, _, code] => Err(io::Error::other(format!("return code {code}"))),
    }
}
