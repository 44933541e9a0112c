//! List requests: resource version semantics and pagination.

use std::sync::Arc;

use schema::continuation::Token;
use serde_json::{Value, json};

use super::{
    Registry,
    options::{EXACT, ListOptions},
    selection::SelectionPredicate,
};
use crate::{
    api::Status,
    budget,
    catalog::Resource,
    storage::{At, Cursor, Stored, next_key, too_new},
};

/// A page of a list with a limit ends early at this size and returns a continue token.
const LIMITED_BYTES_MAX: usize = 64 << 20;
/// Up to this many remaining keys are cheap to recount, so the continue token omits the count.
const RECOUNT_MAX: i64 = 100;

/// The `metadata` of a list.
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

/// The result of a list. Without a limit, all but the first page is read lazily from the store.
#[derive(Clone)]
pub struct ListResult {
    pub meta: ListMeta,
    read: Option<Vec<Stored>>,
    rest: Option<(Cursor, SelectionPredicate)>,
}

impl ListResult {
    pub fn of(items: Vec<Stored>, meta: ListMeta) -> ListResult {
        ListResult { meta, read: Some(items), rest: None }
    }

    /// The memory that sending this list needs.
    pub fn bytes_to_reserve(&self) -> usize {
        bytes_to_reserve(self.read.as_deref().unwrap_or_default(), self.rest.as_ref().map(|(cursor, _)| cursor))
    }

    /// The next batch of objects. It is empty if the selector matched nothing in a page.
    pub async fn next(&mut self) -> Result<Option<Vec<Stored>>, Status> {
        if self.read.is_some() {
            return Ok(self.read.take());
        }
        let Some((cursor, selection)) = self.rest.as_mut().filter(|(cursor, _)| !cursor.is_over()) else {
            return Ok(None);
        };
        let mut items = cursor.next().await?;
        items.retain(|item| selection.matches_stored(item));
        Ok(Some(items))
    }
}

/// The memory for the objects that have been read, or for a later page, whose size is not known yet.
pub fn bytes_to_reserve(read: &[Stored], rest: Option<&Cursor>) -> usize {
    let later = if rest.is_some_and(|cursor| !cursor.is_over()) { budget::PAGE_BYTES } else { 0 };
    read.iter().map(|item| item.value.len()).sum::<usize>().max(later)
}

/// Parses a client's `resourceVersion`. An empty string is 0.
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

/// Lists the objects under `prefix` that match `selection`.
pub async fn list(
    registry: &Arc<Registry>,
    resource: &Arc<Resource>,
    prefix: &str,
    mut selection: SelectionPredicate,
    options: &ListOptions,
) -> Result<ListResult, Status> {
    let position = (!options.continue_token.is_empty()).then(|| token(options)).transpose()?;
    if position.is_some() && !["", "0"].contains(&options.resource_version.as_str()) {
        return Err(Status::bad_request("specifying resource version is not allowed when using continue"));
    }
    let requested = revision(&options.resource_version)
        .map_err(|why| Status::bad_request(format!("invalid resource version: {why}")))?;
    let is_any = options.resource_version == "0";
    let mut limit = options.limit;
    let (mut start, mut remaining) = (Vec::new(), None);
    let mut at = At::Newest;
    if let Some(position) = position {
        start = [prefix.as_bytes(), position.start.as_bytes()].concat();
        remaining = position.remaining;
        if position.revision > 0 {
            at = At::Exactly(position.revision);
        }
    } else if is_any {
        // Upstream serves `resourceVersion=0` from its watch cache, which ignores the limit.
        (at, limit) = (At::Any, if registry.config.limits.cache_bytes > 0 { 0 } else { limit });
    } else if options.version_match == EXACT || requested > 0 && limit > 0 && options.version_match.is_empty() {
        at = At::Exactly(requested);
    }

    // An unfiltered first page is cheap for the store, and later pages are read from the store anyway.
    let is_page = !start.is_empty() || limit > 0 && selection.is_everything();
    let cached_cursor = if is_page { None } else { selection.cached_cursor(registry, resource, prefix, at).await? };
    let cursor = cached_cursor
        .unwrap_or_else(|| selection.cursor(registry, resource, prefix, at).starting_at(start.into(), remaining));
    let listing = match limit {
        0 => unpaginated(cursor, selection).await,
        _ => paginated(cursor, &selection, prefix, limit).await,
    };
    match listing {
        Err(status) if status.code == 410 && !options.continue_token.is_empty() => {
            Err(too_old(&Token { revision: -1, ..token(options)? }))
        }
        Ok(listing) if requested > listing.meta.revision => Err(too_new(requested, listing.meta.revision)),
        listing => listing,
    }
}

fn token(options: &ListOptions) -> Result<Token, Status> {
    Token::decode(&options.continue_token)
        .ok_or_else(|| Status::bad_request("invalid continue token: continue key is not valid"))
}

async fn unpaginated(mut cursor: Cursor, selection: SelectionPredicate) -> Result<ListResult, Status> {
    let mut first = cursor.next().await?;
    first.retain(|item| selection.matches_stored(item));
    let meta = ListMeta { revision: cursor.revision(), ..ListMeta::default() };
    Ok(ListResult { meta, read: Some(first), rest: Some((cursor, selection)) })
}

async fn paginated(
    mut cursor: Cursor,
    selection: &SelectionPredicate,
    prefix: &str,
    limit: usize,
) -> Result<ListResult, Status> {
    let (mut items, mut bytes) = (Vec::new(), 0);
    let mut meta = ListMeta::default();
    while !cursor.is_over() {
        let wanted = if selection.is_everything() { limit - items.len() } else { usize::MAX };
        let mut page = cursor.at_most(wanted).await?.into_iter();
        meta.revision = cursor.revision();
        while let Some(item) = page.find(|item| selection.matches_stored(item)) {
            let remaining = cursor.remaining() + page.len() as i64;
            bytes += item.value.len();
            if remaining > 0 && (items.len() + 1 == limit || bytes >= LIMITED_BYTES_MAX) {
                let start = String::from_utf8_lossy(&next_key(&item.key[prefix.len()..])).into_owned();
                meta.remaining = selection.is_everything().then_some(remaining);
                let remaining = meta.remaining.filter(|remaining| *remaining > RECOUNT_MAX);
                meta.continue_token = Token { revision: meta.revision, start, remaining }.encode();
                items.push(item);
                return Ok(ListResult::of(items, meta));
            }
            items.push(if selection.is_everything() { item } else { item.detached() });
        }
    }
    Ok(ListResult::of(items, meta))
}

fn too_old(position: &Token) -> Status {
    let why = "The provided continue parameter is too old to display a consistent list result. Start a new list, or \
               use the continue token of this answer to go on with what is there now.";
    Status::new(410, "Expired", why).with_continue(&position.encode())
}
