//! HAProxy's PROXY protocol, versions 1 and 2, with which a TCP load balancer names the client.

use std::{io, net::IpAddr};

use tokio::io::{AsyncRead, AsyncReadExt as _};

const V2_SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
const V1_MAX_LENGTH: usize = 107;

#[derive(Debug, PartialEq)]
pub struct Client {
    pub address: IpAddr,
    /// The balancer's port that it has connected to.
    pub server_port: u16,
}

/// Reads the header and nothing beyond it. Returns `None` if it names no client, as for a health check.
pub async fn read_client(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Client>> {
    let mut start = [0; V2_SIGNATURE.len()];
    stream.read_exact(&mut start).await?;
    if start == *V2_SIGNATURE { read_binary(stream).await } else { read_text(stream, start.into()).await }
}

async fn read_text(stream: &mut (impl AsyncRead + Unpin), mut line: Vec<u8>) -> io::Result<Option<Client>> {
    while !line.ends_with(b"\r\n") {
        if line.len() == V1_MAX_LENGTH || !line.starts_with(b"PROXY ") {
            return Err(io::ErrorKind::InvalidData.into());
        }
        line.push(stream.read_u8().await?);
    }
    match Vec::from_iter(String::from_utf8_lossy(&line).split_ascii_whitespace())[..] {
        ["PROXY", "UNKNOWN", ..] => Ok(None),
        ["PROXY", "TCP4" | "TCP6", client, _, _, server_port] => Ok(Some(Client {
            address: client.parse().map_err(io::Error::other)?,
            server_port: server_port.parse().map_err(io::Error::other)?,
        })),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

async fn read_binary(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Client>> {
    const LOCAL: u8 = 0x20;
    const PROXY: u8 = 0x21;
    const TCP4: u8 = 0x11;
    const TCP6: u8 = 0x21;
    let [command, protocol, length @ ..] = stream.read_u32().await?.to_be_bytes();
    let mut rest = stream.take(u16::from_be_bytes(length).into());
    let client = match (command, protocol) {
        (PROXY, TCP4) => Some(read_addresses::<4>(&mut rest).await?),
        (PROXY, TCP6) => Some(read_addresses::<16>(&mut rest).await?),
        (LOCAL | PROXY, _) => None,
        _ => return Err(io::ErrorKind::InvalidData.into()),
    };
    tokio::io::copy(&mut rest, &mut tokio::io::sink()).await?;
    Ok(client)
}

/// Reads the client's and the server's address, of `SIZE` bytes each, and their ports.
async fn read_addresses<const SIZE: usize>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Client>
where
    IpAddr: From<[u8; SIZE]>,
{
    let mut addresses = [[0; SIZE]; 2];
    stream.read_exact(addresses.as_flattened_mut()).await?;
    let _client_port = stream.read_u16().await?;
    Ok(Client { address: addresses[0].into(), server_port: stream.read_u16().await? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_header_is_read_to_its_end_and_no_further() {
        let binary =
            |start: &[u8], length: u8| [&V2_SIGNATURE[..], start, &[0, length], &vec![1; length.into()]].concat();
        for (header, expected) in [
            (b"PROXY TCP6 2001:db8::1 ::1 1 2\r\n".to_vec(), Some(("2001:db8::1", 2))),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (binary(b"\x21\x11", 50), Some(("1.1.1.1", 257))),
            (
                [&V2_SIGNATURE[..], b"\x21\x11\0\x0c", &[192, 0, 2, 1, 192, 0, 2, 2, 0, 9, 1, 187]].concat(),
                Some(("192.0.2.1", 443)),
            ),
            (binary(b"\x21\x21", 36), Some(("101:101:101:101:101:101:101:101", 257))),
            (binary(b"\x20\x11", 12), None),
        ] {
            let mut stream = &[&header[..], b"GET"].concat()[..];
            let expected =
                expected.map(|(address, server_port)| Client { address: address.parse().unwrap(), server_port });
            assert_eq!(read_client(&mut stream).await.unwrap(), expected);
            assert_eq!(stream, b"GET");
        }
        let long = format!("PROXY UNKNOWN {}\r\n", "x".repeat(100)).into_bytes();
        for header in [b"GET / HTTP/1.1\r\n".to_vec(), long, binary(b"\x21\x11", 2), binary(b"\x31\x11", 12)] {
            assert!(read_client(&mut &header[..]).await.is_err());
        }
    }
}
