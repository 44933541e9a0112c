//! Sends one query to one upstream resolver.

use std::{net::SocketAddr, time::Duration};

use hickory_proto::{
    op::{Header, Message, MessageType},
    serialize::binary::{BinDecodable as _, BinDecoder},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time::timeout,
};

use super::server::MAX_EDNS_SIZE;

const RESOLVER_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn udp(resolver: SocketAddr, upstream_query: &Message) -> Option<Message> {
    let any: SocketAddr = if resolver.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0u16; 8], 0).into() };
    // A new source port for each query makes responses hard to forge.
    let socket = UdpSocket::bind(any).await.ok()?;
    socket.connect(resolver).await.ok()?;
    socket.send(&upstream_query.to_vec().ok()?).await.ok()?;
    // The last byte shows that a datagram was larger than any that a query asks for.
    let mut buffer = vec![0; usize::from(MAX_EDNS_SIZE) + 1];
    let response = async {
        loop {
            let length = socket.recv(&mut buffer).await.ok()?;
            if let Some(response) = matching_response(&buffer[..length], length == buffer.len(), upstream_query) {
                return Some(response);
            }
        }
    };
    timeout(RESOLVER_TIMEOUT, response).await.ok().flatten()
}

pub async fn tcp(resolver: SocketAddr, upstream_query: &Message) -> Option<Message> {
    let exchange = async {
        let mut stream = TcpStream::connect(resolver).await.ok()?;
        let upstream_query = upstream_query.to_vec().ok()?;
        let mut framed = u16::try_from(upstream_query.len()).ok()?.to_be_bytes().to_vec();
        framed.extend(upstream_query);
        stream.write_all(&framed).await.ok()?;
        let length = stream.read_u16().await.ok()?;
        let mut response = vec![0; length.into()];
        stream.read_exact(&mut response).await.ok()?;
        Some(response)
    };
    matching_response(&timeout(RESOLVER_TIMEOUT, exchange).await.ok().flatten()?, false, upstream_query)
}

fn matching_response(bytes: &[u8], is_cut: bool, upstream_query: &Message) -> Option<Message> {
    let response = Message::from_vec(bytes).ok().or_else(|| truncated_response(bytes, is_cut))?;
    let matches = response.metadata.id == upstream_query.metadata.id
        && response.metadata.message_type == MessageType::Response
        && response.queries == upstream_query.queries;
    matches.then_some(response)
}

/// Reads a truncated response without its records, which may end at any byte (RFC 2181, 9).
fn truncated_response(bytes: &[u8], is_cut: bool) -> Option<Message> {
    let mut decoder = BinDecoder::new(bytes);
    let header = Header::read(&mut decoder).ok().filter(|header| is_cut || header.metadata.truncation)?;
    let mut response = Message::response(header.metadata.id, header.metadata.op_code);
    response.metadata = header.metadata;
    response.metadata.truncation = true;
    response.queries = Message::read_queries(&mut decoder, header.counts.queries.into()).ok()?;
    Some(response)
}

#[cfg(test)]
mod tests {
    use hickory_proto::{
        op::{OpCode, Query},
        rr::{Name, RData, Record, RecordType, rdata::TXT},
    };

    use super::*;

    #[test]
    fn a_response_that_is_cut_at_any_byte_counts_only_as_a_truncated_one() {
        let name = Name::from_ascii("long.example.").unwrap();
        let mut query = Message::query();
        query.add_query(Query::query(name.clone(), RecordType::TXT));
        let mut response = Message::response(query.metadata.id, OpCode::Query);
        response.queries.clone_from(&query.queries);
        response.answers = vec![Record::from_rdata(name, 5, RData::TXT(TXT::new(vec!["text".into()]))); 3];
        let mut other = query.clone();
        other.queries[0].set_query_type(RecordType::A);
        for (is_marked, is_cut) in [(true, false), (false, true), (false, false)] {
            response.metadata.truncation = is_marked;
            let bytes = response.to_vec().unwrap();
            for length in query.to_vec().unwrap().len()..bytes.len() {
                let found = matching_response(&bytes[..length], is_cut, &query);
                let found = found.map(|found| (found.metadata.truncation, found.answers.len()));
                assert_eq!(found, (is_marked || is_cut).then_some((true, 0)), "{length}");
                assert!(matching_response(&bytes[..length], is_cut, &other).is_none());
            }
        }
    }
}
