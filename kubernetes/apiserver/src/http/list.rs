//! The body of a list's answer.
//!
//! JSON is made while the client reads it, so that a list of any length takes the memory of a page. Protobuf begins with
//! its length: its first pages are kept, the others are read twice, to be measured and to be sent.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use schema::{TypeRef, codec};

use super::{
    body::Pieces,
    document::{document, indent_from, type_of},
    encode::Encoder,
    negotiate::{Accepted, Media},
};
use crate::{Status, read::Listing};

const KEPT_BYTES_MAX: usize = 16 << 20;

pub async fn pieces(encoder: Encoder, mut listing: Listing) -> Result<Pieces, Status> {
    let (list, field) = encoder.empty_list(&listing.meta);
    let (accepted, of) = (encoder.accepted.clone(), type_of(&list));
    let of_items = of.as_ref().and_then(|of| of.field(field)?.shape.object().cloned());
    if accepted.media == Media::Protobuf {
        let of = of.ok_or_else(|| Status::new(406, "NotAcceptable", "this list has no protobuf form"))?;
        let (mut kept, mut bytes) = (Vec::new(), 0);
        while bytes < KEPT_BYTES_MAX
            && let Some(page) = listing.next().await?
        {
            let piece = encoder.items(page, of_items.as_ref())?;
            bytes += piece.len();
            kept.push(piece);
        }
        let mut rest = items(encoder.clone(), listing.clone(), of_items.clone());
        while let Some(piece) = rest.try_next().await? {
            bytes += piece.len();
        }
        let (before, after) = codec::around_protobuf_items(&list, &of, bytes);
        let first = stream::iter(std::iter::once(before.into()).chain(kept)).map(Ok);
        return Ok(first.chain(items(encoder, listing, of_items)).chain(stream::iter([Ok(after.into())])).boxed());
    }
    let json = around(document(&Accepted::json(), &list)?, field, items(encoder, listing, of_items)).await?;
    if accepted.media == Media::Yaml {
        let json = json.try_collect::<Vec<Bytes>>().await?.concat();
        let list = serde_json::from_slice(&json).map_err(|error| Status::internal(&error.to_string()))?;
        return Ok(stream::iter([document(&accepted, &list)]).boxed());
    }
    let mut depth = 0;
    Ok(if accepted.pretty { json.map_ok(move |piece| indent_from(&mut depth, &piece).into()).boxed() } else { json })
}

fn items(encoder: Encoder, listing: Listing, of: Option<TypeRef>) -> Pieces {
    let pages = stream::try_unfold(listing, |mut listing| async move {
        Ok::<_, Status>(listing.next().await?.map(|items| (items, listing)))
    });
    let pages = pages.try_filter(|items| std::future::ready(!items.is_empty()));
    pages.map(move |items| encoder.items(items?, of.as_ref())).boxed()
}

/// Puts items, each with a comma before it, into a `field` of an `empty` list.
async fn around(empty: Bytes, field: &str, mut items: Pieces) -> Result<Pieces, Status> {
    let Some(first) = items.try_next().await? else { return Ok(stream::iter([Ok(empty)]).boxed()) };
    let opening = format!("\"{field}\":[");
    let at = empty.windows(opening.len()).rposition(|text| text == opening.as_bytes());
    let inside = at.ok_or_else(|| Status::internal("a list has no place for its items"))? + opening.len();
    let before = stream::iter([Ok(empty.slice(..inside)), Ok(first.slice(1..))]);
    Ok(before.chain(items).chain(stream::iter([Ok(empty.slice(inside..))])).boxed())
}
