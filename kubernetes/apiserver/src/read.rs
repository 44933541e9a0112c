//! Lists: which state they show, and in which pages.

use std::sync::Arc;

use schema::continuation::Token;
use serde_json::{Value, json};

use crate::{
    Status,
    catalog::Resource,
    http::query::{EXACT, ListOptions},
    registry::Registry,
    selection::Selection,
    storage::{At, Cursor, Stored, next_key, too_new},
};

/// A list with a limit ends early with so many bytes, and says where it goes on.
const LIMITED_BYTES_MAX: usize = 64 << 20;
/// So few keys the store counts in no time.
const COUNTED_AGAIN_MAX: i64 = 100;

/// What a list says of itself.
#[derive(Debug, Default, Clone)]
pub struct ListMeta {
    pub revision: i64,
    pub continue_token: String,
    pub remaining: Option<i64>,
}

impl ListMeta {
    pub fn to_object(&self) -> Value {
        let mut meta = json!({"resourceVersion": self.revision.to_string()});
        if !self.continue_token.is_empty() {
            meta["continue"] = self.continue_token.as_str().into();
        }
        if let Some(remaining) = self.remaining {
            meta["remainingItemCount"] = remaining.into();
        }
        meta
    }
}

/// The answer to a list. Without a limit most of it is still in the store.
#[derive(Clone)]
pub struct Listing {
    pub meta: ListMeta,
    read: Option<Vec<Stored>>,
    rest: Option<(Cursor, Selection)>,
}

impl Listing {
    pub fn of(items: Vec<Stored>, meta: ListMeta) -> Listing {
        Listing { meta, read: Some(items), rest: None }
    }

    /// The next objects, perhaps none of a page that had only others.
    pub async fn next(&mut self) -> Result<Option<Vec<Stored>>, Status> {
        if self.read.is_some() {
            return Ok(self.read.take());
        }
        let Some((cursor, selection)) = self.rest.as_mut().filter(|(cursor, _)| !cursor.is_over()) else {
            return Ok(None);
        };
        let mut items = cursor.next().await?;
        items.retain(|item| selection.selects_stored(item));
        Ok(Some(items))
    }
}

/// A version that a client has given; 0 for none, and for `0`.
pub fn revision(text: &str) -> Result<i64, Status> {
    if text.is_empty() {
        return Ok(0);
    }
    text.parse().ok().filter(|revision| *revision >= 0).ok_or_else(|| {
        let why =
            format!("resourceVersion: Invalid value: {text:?}: strconv.ParseUint: parsing {text:?}: invalid syntax");
        Status::new(500, "", why)
    })
}

/// The objects below `prefix` that are asked for.
pub async fn list(
    registry: &Arc<Registry>,
    resource: &Arc<Resource>,
    prefix: &str,
    mut selection: Selection,
    options: &ListOptions,
) -> Result<Listing, Status> {
    let place = (!options.continue_token.is_empty()).then(|| token(options)).transpose()?;
    if place.is_some() && !["", "0"].contains(&options.resource_version.as_str()) {
        return Err(Status::bad_request("specifying resource version is not allowed when using continue"));
    }
    let asked = revision(&options.resource_version)
        .map_err(|why| Status::bad_request(format!("invalid resource version: {why}")))?;
    let is_any = options.resource_version == "0";
    let mut limit = options.limit;
    let (mut start, mut remaining) = (Vec::new(), None);
    let mut at = At::Newest;
    if let Some(place) = place {
        start = [prefix.as_bytes(), place.start.as_bytes()].concat();
        remaining = place.remaining;
        if place.revision > 0 {
            at = At::Exactly(place.revision);
        }
    } else if is_any {
        // As from the original's cache, which knows no pages.
        (at, limit) = (At::Any, if registry.config.limits.cache_bytes > 0 { 0 } else { limit });
    } else if options.version_match == EXACT || asked > 0 && limit > 0 && options.version_match.is_empty() {
        at = At::Exactly(asked);
    }

    // A first page of everything costs the store little, and the further ones are read there anyway.
    let is_page = !start.is_empty() || limit > 0 && selection.is_everything();
    let short = if is_page { None } else { selection.shortcut(registry, resource, prefix, at).await? };
    let cursor = short.unwrap_or_else(|| {
        selection.cursor(&registry.storage, resource, prefix, at).starting_at(start.into(), remaining)
    });
    let listing = match limit {
        0 => whole(cursor, selection).await,
        _ => limited(cursor, &selection, prefix, limit).await,
    };
    match listing {
        Err(status) if status.code == 410 && !options.continue_token.is_empty() => {
            Err(too_old(&Token { revision: -1, ..token(options)? }))
        }
        Ok(listing) if asked > listing.meta.revision => Err(too_new(asked, listing.meta.revision)),
        listing => listing,
    }
}

fn token(options: &ListOptions) -> Result<Token, Status> {
    Token::decode(&options.continue_token)
        .ok_or_else(|| Status::bad_request("invalid continue token: continue key is not valid"))
}

async fn whole(mut cursor: Cursor, selection: Selection) -> Result<Listing, Status> {
    let mut first = cursor.next().await?;
    first.retain(|item| selection.selects_stored(item));
    let meta = ListMeta { revision: cursor.revision(), ..ListMeta::default() };
    Ok(Listing { meta, read: Some(first), rest: Some((cursor, selection)) })
}

async fn limited(mut cursor: Cursor, selection: &Selection, prefix: &str, limit: usize) -> Result<Listing, Status> {
    let (mut items, mut bytes) = (Vec::new(), 0);
    let mut meta = ListMeta::default();
    while !cursor.is_over() {
        let wanted = if selection.is_everything() { limit - items.len() } else { usize::MAX };
        let mut page = cursor.at_most(wanted).await?.into_iter();
        meta.revision = cursor.revision();
        while let Some(item) = page.find(|item| selection.selects_stored(item)) {
            let remaining = cursor.remaining() + page.len() as i64;
            bytes += item.value.len();
            if remaining > 0 && (items.len() + 1 == limit || bytes >= LIMITED_BYTES_MAX) {
                let start = String::from_utf8_lossy(&next_key(&item.key[prefix.len()..])).into_owned();
                meta.remaining = selection.is_everything().then_some(remaining);
                let remaining = meta.remaining.filter(|remaining| *remaining > COUNTED_AGAIN_MAX);
                meta.continue_token = Token { revision: meta.revision, start, remaining }.encode();
                items.push(item);
                return Ok(Listing::of(items, meta));
            }
            items.push(if selection.is_everything() { item } else { item.detached() });
        }
    }
    Ok(Listing::of(items, meta))
}

fn too_old(place: &Token) -> Status {
    let why = "The provided continue parameter is too old to display a consistent list result. Start a new list, or use \
               the continue token of this answer to go on with what is there now.";
    Status::new(410, "Expired", why).with_continue(&place.encode())
}
