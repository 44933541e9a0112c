//! Lists: which state they show, and in which pages.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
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

/// Where a list goes on. Clients give it back as they got it.
#[derive(Debug, PartialEq)]
struct Place {
    /// -1: whatever is the newest then.
    revision: i64,
    /// Below the list's prefix.
    start: String,
}

impl Place {
    fn encode(&self) -> String {
        let token = json!({"v": "meta.k8s.io/v1", "rv": self.revision, "start": self.start});
        URL_SAFE_NO_PAD.encode(token.to_string())
    }

    fn decode(token: &str) -> Result<Place, Status> {
        let read = || {
            let bytes = URL_SAFE_NO_PAD.decode(token).ok()?;
            let token: Value = serde_json::from_slice(&bytes).ok()?;
            let (revision, start) = (token["rv"].as_i64()?, token["start"].as_str()?);
            let is_inside = !start.is_empty() && !start.split('/').any(|part| matches!(part, "" | "." | ".."));
            (token["v"] == "meta.k8s.io/v1" && revision != 0 && is_inside)
                .then(|| Place { revision, start: start.to_owned() })
        };
        read().ok_or_else(|| Status::bad_request("invalid continue token: continue key is not valid"))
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
    registry: &Registry,
    resource: &Resource,
    prefix: &str,
    selection: Selection,
    options: &ListOptions,
) -> Result<Listing, Status> {
    let asked = revision(&options.resource_version)
        .map_err(|why| Status::bad_request(format!("invalid resource version: {why}")))?;
    let is_any = options.resource_version == "0";
    let mut limit = options.limit;
    let mut start = Vec::new();
    let mut at = At::Newest;
    if options.continue_token.is_empty() {
        if is_any {
            (at, limit) = (At::Any, 0);
        } else if options.version_match == EXACT || asked > 0 && limit > 0 && options.version_match.is_empty() {
            at = At::Exactly(asked);
        }
    } else {
        if asked > 0 {
            return Err(Status::bad_request("specifying resource version is not allowed when using continue"));
        }
        let place = Place::decode(&options.continue_token)?;
        start = [prefix.as_bytes(), place.start.as_bytes()].concat();
        if place.revision > 0 {
            at = At::Exactly(place.revision);
        }
    }

    let cursor = selection.cursor(&registry.storage, resource, prefix, at).starting_at(start.into());
    let listing = match limit {
        0 => whole(cursor, selection).await,
        _ => limited(cursor, &selection, prefix, limit).await,
    };
    match listing {
        Err(status) if status.code == 410 && !options.continue_token.is_empty() => {
            Err(too_old(&Place { revision: -1, ..Place::decode(&options.continue_token)? }))
        }
        Ok(listing) if asked > listing.meta.revision => Err(too_new(asked, listing.meta.revision)),
        listing => listing,
    }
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
                meta.continue_token = Place { revision: meta.revision, start }.encode();
                meta.remaining = selection.is_everything().then_some(remaining);
                items.push(item);
                return Ok(Listing::of(items, meta));
            }
            items.push(if selection.is_everything() { item } else { item.detached() });
        }
    }
    Ok(Listing::of(items, meta))
}

fn too_old(place: &Place) -> Status {
    let why = "The provided continue parameter is too old to display a consistent list result. Start a new list, or use \
               the continue token of this answer to go on with what is there now.";
    Status::new(410, "Expired", why).with_continue(&place.encode())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_come_back_as_they_were() {
        let place = Place { revision: 7, start: "default/a\0".to_owned() };
        assert_eq!(Place::decode(&place.encode()).unwrap(), place);
        for start in ["", "../secrets/", "a//b"] {
            assert!(Place::decode(&Place { revision: 7, start: start.to_owned() }.encode()).is_err());
        }
        assert_eq!(Place::decode("!").unwrap_err().code, 400);
    }

    proptest::proptest! {
        #[test]
        fn no_token_leads_out_of_its_list(garbage: String, revision: i64, start in "[a./\\x00]{0,8}") {
            for token in [URL_SAFE_NO_PAD.encode(&garbage), garbage, Place { revision, start }.encode()] {
                match Place::decode(&token) {
                    Ok(place) => assert!(!format!("/{}/", place.start).contains("/../") && !place.start.starts_with('/')),
                    Err(status) => assert_eq!(status.code, 400),
                }
            }
        }
    }
}
