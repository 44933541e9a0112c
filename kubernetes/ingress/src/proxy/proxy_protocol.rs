//! HAProxy's PROXY protocol, versions 1 and 2, with which a TCP load balancer names the client.

use std::{io, net::IpAddr};

use tokio::io::{AsyncRead, AsyncReadExt as _};

const V2_SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
const V1_MAX_LENGTH: usize = 107;

/// Reads the header and nothing beyond it. Returns `None` if it names no client, as for a health check.
pub async fn read_client(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<IpAddr>> {
    let mut start = [0; V2_SIGNATURE.len()];
    stream.read_exact(&mut start).await?;
    if start == *V2_SIGNATURE { read_binary(stream).await } else { read_text(stream, start.into()).await }
}

async fn read_text(stream: &mut (impl AsyncRead + Unpin), mut line: Vec<u8>) -> io::Result<Option<IpAddr>> {
    while !line.ends_with(b"\r\n") {
        if line.len() == V1_MAX_LENGTH || !line.starts_with(b"PROXY ") {
            return Err(io::ErrorKind::InvalidData.into());
        }
        line.push(stream.read_u8().await?);
    }
    match Vec::from_iter(String::from_utf8_lossy(&line).split_ascii_whitespace())[..] {
        ["PROXY", "UNKNOWN", ..] => Ok(None),
        ["PROXY", "TCP4" | "TCP6", client, _, _, _] => client.parse().map(Some).map_err(io::Error::other),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

async fn read_binary(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<IpAddr>> {
    const LOCAL: u8 = 0x20;
    const PROXY: u8 = 0x21;
    const TCP4: u8 = 0x11;
    const TCP6: u8 = 0x21;
    let [command, protocol, length @ ..] = stream.read_u32().await?.to_be_bytes();
    let mut rest = stream.take(u16::from_be_bytes(length).into());
    let client = match (command, protocol) {
        (PROXY, TCP4) => Some(rest.read_u32().await?.to_be_bytes().into()),
        (PROXY, TCP6) => Some(rest.read_u128().await?.to_be_bytes().into()),
        (LOCAL | PROXY, _) => None,
        _ => return Err(io::ErrorKind::InvalidData.into()),
    };
    tokio::io::copy(&mut rest, &mut tokio::io::sink()).await?;
    Ok(client)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_header_is_read_to_its_end_and_no_further() {
        let binary =
            |start: &[u8], length: u8| [&V2_SIGNATURE[..], start, &[0, length], &vec![1; length.into()]].concat();
        for (header, expected) in [
            (b"PROXY TCP6 2001:db8::1 ::1 1 2\r\n".to_vec(), Some("2001:db8::1")),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (binary(b"\x21\x11", 50), Some("1.1.1.1")),
            (binary(b"\x21\x21", 36), Some("101:101:101:101:101:101:101:101")),
            (binary(b"\x20\x11", 12), None),
        ] {
            let mut stream = &[&header[..], b"GET"].concat()[..];
            assert_eq!(read_client(&mut stream).await.unwrap(), expected.map(|it| it.parse().unwrap()));
            assert_eq!(stream, b"GET");
        }
        let long = format!("PROXY UNKNOWN {}\r\n", "x".repeat(100)).into_bytes();
        for header in [b"GET / HTTP/1.1\r\n".to_vec(), long, binary(b"\x21\x11", 2), binary(b"\x31\x11", 12)] {
            assert!(read_client(&mut &header[..]).await.is_err());
        }
    }
}
