//! Sends a plan's questions to the API server.

use std::sync::Arc;

use api_client::{Client, Error};
use futures::{StreamExt, stream};
use http::Method;
use schema::ObjectExt;
use serde_json::Value;

use super::view::{Answer, Question};

/// Questions of one plan that are in flight together.
const CONCURRENCY: usize = 16;

/// The answers, in the order of the questions.
pub async fn ask_all(client: &Client, questions: &[Question]) -> Vec<Answer> {
    let requests: Vec<_> = questions.iter().map(|question| ask(client, question)).collect();
    stream::iter(requests).buffered(CONCURRENCY).map(Arc::new).collect().await
}

async fn ask(client: &Client, question: &Question) -> Result<Value, Error> {
    match question {
        Question::Get(path) => get(client, path).await,
        Question::Metadata(path) => get(&client.clone().metadata_only(), path).await,
        Question::Post(path, body) => client.ask(Method::POST, path, Some(body)).await,
    }
}

/// An object, or a list with the items of all its pages.
async fn get(client: &Client, path: &str) -> Result<Value, Error> {
    let mut whole = client.ask(Method::GET, path, None).await?;
    let separator = if path.contains('?') { '&' } else { '?' };
    while !whole.text("/metadata/continue").is_empty() {
        let token: String = form_urlencoded::byte_serialize(whole.text("/metadata/continue").as_bytes()).collect();
        let mut page = client.ask(Method::GET, &format!("{path}{separator}continue={token}"), None).await?;
        let mut items = take_items(&mut whole);
        items.append(&mut take_items(&mut page));
        whole["items"] = items.into();
        whole["metadata"]["continue"] = page.text("/metadata/continue").into();
    }
    Ok(whole)
}

fn take_items(list: &mut Value) -> Vec<Value> {
    list.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default()
}
