//! List requests: resource version semantics and pagination.

use std::sync::Arc;

use bytes::Bytes;
use schema::continuation::Token;
use serde_json::{Value, json};

pub use super::index::Detail;
use super::{
    Registry,
    index::{self, Query, Reader},
    options::{EXACT, ListOptions},
    selection::SelectionPredicate,
    summary::Summary,
};
use crate::{
    api::Status,
    budget,
    catalog::Resource,
    storage::{At, Cursor, Stored, next_key, too_new},
};

/// A page of a list with a limit is kept whole, because its continue token precedes its items. So it ends early at
/// this size, or sooner if no memory is spare.
const LIMITED_BYTES_MAX: usize = 8 << 20;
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

/// An object of a list.
#[derive(Debug, Clone)]
pub struct Listed {
    pub key: Bytes,
    pub revision: i64,
    pub content: Content,
}

#[derive(Debug, Clone)]
pub enum Content {
    /// As in [`Stored`].
    Whole { value: Bytes, protobuf: Bytes },
    /// Only in a list with [`Detail::Summary`].
    Summary(Summary),
}

impl From<Stored> for Listed {
    fn from(Stored { key, value, revision, protobuf, .. }: Stored) -> Listed {
        Listed { key, revision, content: Content::Whole { value, protobuf } }
    }
}

impl Listed {
    /// The size of the JSON in memory.
    pub fn bytes(&self) -> usize {
        match &self.content {
            Content::Whole { value, .. } => value.len(),
            Content::Summary(summary) => summary.bytes(),
        }
    }

    /// Fails for a summary.
    pub(crate) fn into_stored(self) -> Result<Stored, Status> {
        match self.content {
            Content::Whole { value, protobuf } => {
                Ok(Stored { protobuf, ..Stored::new(self.key, value, self.revision) })
            }
            Content::Summary(_) => Err(Status::internal("a list has only the summary of an object")),
        }
    }
}

/// Where the pages of a list come from.
#[derive(Clone)]
enum Source {
    Store(Cursor),
    Index(Reader),
}

impl Source {
    fn revision(&self) -> i64 {
        match self {
            Source::Store(cursor) => cursor.revision(),
            Source::Index(reader) => reader.revision(),
        }
    }

    fn is_over(&self) -> bool {
        match self {
            Source::Store(cursor) => cursor.is_over(),
            Source::Index(reader) => reader.is_over(),
        }
    }

    fn remaining(&self) -> i64 {
        match self {
            Source::Store(cursor) => cursor.remaining(),
            Source::Index(reader) => reader.remaining(),
        }
    }

    /// The next page, with `None` for each object that does not match. The index knows the list's limit, and the store
    /// is asked for at most `keys`.
    async fn next(&mut self, selection: &SelectionPredicate, keys: usize) -> Result<Vec<Option<Listed>>, Status> {
        let page = match self {
            Source::Store(cursor) => cursor.at_most(keys).await?,
            Source::Index(reader) => return reader.next(selection).await,
        };
        let kept = |item: Stored| if selection.is_everything() { item } else { item.detached() };
        Ok(page.into_iter().map(|item| selection.matches_stored(&item).then(|| kept(item).into())).collect())
    }
}

/// The result of a list. Without a limit, all but the first page is read lazily.
#[derive(Clone)]
pub struct ListResult {
    pub meta: ListMeta,
    read: Option<Vec<Listed>>,
    rest: Option<(Source, SelectionPredicate)>,
}

impl ListResult {
    pub fn of(items: impl IntoIterator<Item = impl Into<Listed>>, meta: ListMeta) -> ListResult {
        ListResult { meta, read: Some(items.into_iter().map(Into::into).collect()), rest: None }
    }

    /// Whether all batches have been returned.
    pub fn is_over(&self) -> bool {
        self.read.is_none() && !self.has_later_pages()
    }

    fn has_later_pages(&self) -> bool {
        self.rest.as_ref().is_some_and(|(source, _)| !source.is_over())
    }

    /// The memory for the objects that have been read, or for a later page, whose size is not known yet.
    pub fn bytes(&self) -> usize {
        let later = if self.has_later_pages() { budget::PAGE_BYTES } else { 0 };
        self.read.iter().flatten().map(Listed::bytes).sum::<usize>().max(later)
    }

    /// The next batch of objects. It is empty if the selector matched nothing in a page.
    pub async fn next(&mut self) -> Result<Option<Vec<Listed>>, Status> {
        if self.read.is_some() {
            return Ok(self.read.take());
        }
        let Some((source, selection)) = self.rest.as_mut().filter(|(source, _)| !source.is_over()) else {
            return Ok(None);
        };
        Ok(Some(source.next(selection, usize::MAX).await?.into_iter().flatten().collect()))
    }

    /// Like [`next`](Self::next), for a list with [`Detail::Whole`].
    pub async fn next_whole(&mut self) -> Result<Option<Vec<Stored>>, Status> {
        self.next().await?.map(|items| items.into_iter().map(Listed::into_stored).collect()).transpose()
    }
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
    selection: &SelectionPredicate,
    options: &ListOptions,
    detail: Detail,
) -> Result<ListResult, Status> {
    let position = (!options.continue_token.is_empty()).then(|| token(options)).transpose()?;
    if position.is_some() && !["", "0"].contains(&options.resource_version.as_str()) {
        return Err(Status::bad_request("specifying resource version is not allowed when using continue"));
    }
    let requested = revision(&options.resource_version)
        .map_err(|why| Status::bad_request(format!("invalid resource version: {why}")))?;
    let is_any = options.resource_version == "0";
    let mut limit = options.limit;
    let mut start = Vec::new();
    let mut remaining = None;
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

    let query = Query { resource, prefix, start: &start, selection, at, limit, detail };
    let listing = read(registry, &query, remaining).await;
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

/// The current objects that a watch starts with.
pub async fn initial(
    registry: &Arc<Registry>,
    resource: &Arc<Resource>,
    prefix: &str,
    selection: &SelectionPredicate,
) -> Result<ListResult, Status> {
    let query = Query { resource, prefix, start: &[], selection, at: At::Newest, limit: 0, detail: Detail::Whole };
    read(registry, &query, None).await
}

/// `remaining` is the number of keys from the query's start on, if an earlier page reported it.
async fn read(registry: &Arc<Registry>, query: &Query<'_>, remaining: Option<i64>) -> Result<ListResult, Status> {
    let Query { resource, prefix, start, selection, at, .. } = *query;
    if selection.only_name(resource, prefix).is_none()
        && let Some(reader) = Box::pin(index::select(registry, query)).await?
    {
        match read_from(Source::Index(reader), query).await {
            // The index's revision may have been compacted since, but the store has a newer one.
            Err(status) if status.code == 410 => {}
            listing => return listing,
        }
    }
    let cursor = selection.cursor(registry, resource, prefix, at).starting_at(Bytes::copy_from_slice(start), remaining);
    read_from(Source::Store(cursor.with_first_page(index::keys_in_page(registry, query))), query).await
}

async fn read_from(mut source: Source, query: &Query<'_>) -> Result<ListResult, Status> {
    let Query { prefix, selection, limit, .. } = *query;
    if limit == 0 {
        let first = source.next(selection, usize::MAX).await?.into_iter().flatten().collect();
        let meta = ListMeta { revision: source.revision(), ..ListMeta::default() };
        return Ok(ListResult { meta, read: Some(first), rest: Some((source, selection.clone())) });
    }
    let mut items = Vec::new();
    let mut bytes = 0;
    while !source.is_over() {
        let wanted = if selection.is_everything() { limit - items.len() } else { usize::MAX };
        let mut page = source.next(selection, wanted).await?.into_iter();
        let page_bytes: usize = page.as_slice().iter().flatten().map(Listed::bytes).sum();
        bytes += page_bytes;
        let is_full = bytes >= LIMITED_BYTES_MAX || bytes >= budget::PAGE_BYTES && !budget::keep_spare(page_bytes);
        while let Some(item) = page.find_map(|item| item) {
            let revision = source.revision();
            let remaining = source.remaining() + page.len() as i64;
            if remaining > 0 && (items.len() + 1 == limit || is_full && page.as_slice().iter().all(Option::is_none)) {
                let start = String::from_utf8_lossy(&next_key(&item.key[prefix.len()..])).into_owned();
                let remaining = selection.is_everything().then_some(remaining);
                let token = Token { revision, start, remaining: remaining.filter(|count| *count > RECOUNT_MAX) };
                items.push(item);
                return Ok(ListResult::of(items, ListMeta { revision, continue_token: token.encode(), remaining }));
            }
            items.push(item);
        }
    }
    Ok(ListResult::of(items, ListMeta { revision: source.revision(), ..ListMeta::default() }))
}

fn too_old(position: &Token) -> Status {
    let why = "The provided continue parameter is too old to display a consistent list result. Start a new list, or \
               use the continue token of this answer to go on with what is there now.";
    Status::new(410, "Expired", why).with_continue(&position.encode())
}
