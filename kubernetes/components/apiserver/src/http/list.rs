//! Streams the body of a list response.
//!
//! JSON and YAML are encoded while the client reads them, so a list of any length needs the memory of one page. Protobuf is
//! length-prefixed: pages are buffered while memory is spare, the later ones compressed. The rest are read twice, to
//! measure and to send them.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use schema::{Object, TypeRef, codec};

use super::{
    body::Chunks,
    document::{document, indent_from},
    encode::Encoder,
    negotiate::{Media, Negotiated},
};
use crate::{
    api::{Status, type_of},
    budget,
    registry::list::{Content, ListResult, Listed},
};

/// How much of each protobuf list is buffered as it is.
const BUFFERED_BYTES_MAX: usize = 16 << 20;
/// A page is encoded in parts of about this size.
const BATCH_BYTES: usize = 1 << 20;

pub async fn chunks(encoder: Encoder, mut listing: ListResult) -> Result<Chunks, Status> {
    let (list, field) = encoder.empty_list(&listing.meta);
    let accepted = encoder.accepted.clone();
    let of = type_of(&list);
    let item_type = of.as_ref().and_then(|of| of.field(field)?.shape.object().cloned());
    if accepted.media == Media::Protobuf {
        let of = of.ok_or_else(|| Status::new(406, "NotAcceptable", "this list has no protobuf form"))?;
        let mut buffered = Vec::new();
        let mut compressed = Vec::<Box<[u8]>>::new();
        let mut bytes = 0;
        let mut goes_on = true;
        while goes_on && let Some(page) = listing.next().await? {
            let chunk = encode(&encoder, page, item_type.as_ref()).await?;
            let length = chunk.len();
            if bytes < BUFFERED_BYTES_MAX {
                goes_on = listing.is_over() || budget::keep_spare(length);
                buffered.push(chunk);
            } else {
                let block = lz4_flex::compress_prepend_size(&chunk);
                goes_on = length == 0 || block.len() <= length / 2 && budget::keep_spare(block.len());
                compressed.push(block.as_slice().into());
            }
            bytes += length;
        }
        let mut rest = items(encoder.clone(), listing.clone(), item_type.clone());
        while let Some(chunk) = rest.try_next().await? {
            bytes += chunk.len();
        }
        let (before, after) = codec::around_protobuf_items(&list, &of, bytes);
        let unpack = |block: Box<[u8]>| lz4_flex::decompress_size_prepended(&block).expect("it was compressed above");
        let buffered = buffered.into_iter().chain(compressed.into_iter().map(unpack).map(Bytes::from));
        let first = stream::iter(std::iter::once(before.into()).chain(buffered)).map(Ok);
        return Ok(first.chain(items(encoder, listing, item_type)).chain(stream::iter([Ok(after.into())])).boxed());
    }
    let empty = document(&Negotiated::json(), &list)?;
    let items = items(encoder, listing, item_type);
    if accepted.media == Media::Yaml {
        return yaml(accepted, empty, field, items).await;
    }
    let json = splice_items(empty, field, items).await?;
    let mut depth = 0;
    Ok(if accepted.pretty { json.map_ok(move |chunk| indent_from(&mut depth, &chunk).into()).boxed() } else { json })
}

fn items(encoder: Encoder, listing: ListResult, of: Option<TypeRef>) -> Chunks {
    let pages = stream::try_unfold(listing, |mut listing| async move {
        Ok::<_, Status>(listing.next().await?.map(|items| (items, listing)))
    });
    let batches = pages.map_ok(|page| stream::iter(batches(page)).map(Ok)).try_flatten();
    let encoded = stream::try_unfold((batches.boxed(), encoder, of), |(mut batches, encoder, of)| async move {
        let Some(batch) = batches.try_next().await? else { return Ok::<_, Status>(None) };
        Ok(Some((encode(&encoder, batch, of.as_ref()).await?, (batches, encoder, of))))
    });
    encoded.boxed()
}

fn batches(page: Vec<Listed>) -> impl Iterator<Item = Vec<Listed>> {
    let mut items = page.into_iter();
    std::iter::from_fn(move || {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(item) = items.next()
        {
            bytes += item.bytes();
            batch.push(item);
        }
        (!batch.is_empty()).then_some(batch)
    })
}

async fn encode(encoder: &Encoder, items: Vec<Listed>, of: Option<&TypeRef>) -> Result<Bytes, Status> {
    let cost = |item: &Listed| match &item.content {
        Content::Whole { value, .. } => encoder.cost(value),
        Content::Summary(summary) => summary.bytes(),
    };
    budget::offload_for(items.iter().map(cost).sum()).await;
    encoder.items(items, of)
}

/// Converts a list to YAML chunk by chunk: each becomes a list of its own, of which only the items are kept.
async fn yaml(accepted: Negotiated, empty: Bytes, field: &'static str, mut items: Chunks) -> Result<Chunks, Status> {
    let mut list: Object = serde_json::from_slice(&empty).map_err(|error| Status::internal(&error.to_string()))?;
    let Some(first) = items.try_next().await? else { return Ok(stream::iter([document(&accepted, &list)]).boxed()) };
    let mut parts = move |chunk: Bytes| {
        let items = codec::parse_or_cut_json(&[b"[", &chunk[1..], b"]"].concat());
        list[field] = items.ok_or_else(|| Status::internal("a stored object is not JSON"))?;
        let text = document(&accepted, &list)?;
        list[field].take();
        around_items(text, field).ok_or_else(|| Status::internal("a list has no place for its items"))
    };
    let [before, first, after] = parts(first)?;
    let rest = items.map(move |chunk| parts(chunk?).map(|[_, items, _]| items));
    Ok(stream::iter([Ok(before), Ok(first)]).chain(rest).chain(stream::iter([Ok(after)])).boxed())
}

/// Splits a YAML document before and after the items of its top-level `field`. Only top-level keys start a line.
fn around_items(mut text: Bytes, field: &str) -> Option<[Bytes; 3]> {
    let key = format!("\n{field}:\n");
    let before = text.split_to(text.windows(key.len()).position(|line| line == key.as_bytes())? + key.len());
    let next_key = text.windows(2).position(|pair| pair[0] == b'\n' && pair[1].is_ascii_alphabetic());
    let items = text.split_to(next_key.map_or(text.len(), |at| at + 1));
    Some([before, items, text])
}

/// Splices `items`, each preceded by a comma, into `field` of the `empty` list.
async fn splice_items(empty: Bytes, field: &str, mut items: Chunks) -> Result<Chunks, Status> {
    let Some(first) = items.try_next().await? else { return Ok(stream::iter([Ok(empty)]).boxed()) };
    let opening = format!("\"{field}\":[");
    let at = empty.windows(opening.len()).rposition(|text| text == opening.as_bytes());
    let loopback = at.ok_or_else(|| Status::internal("a list has no place for its items"))? + opening.len();
    let before = stream::iter([Ok(empty.slice(..loopback)), Ok(first.slice(1..))]);
    Ok(before.chain(items).chain(stream::iter([Ok(empty.slice(loopback..))])).boxed())
}
